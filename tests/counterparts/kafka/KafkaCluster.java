import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.lang.management.ManagementFactory;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutionException;
import javax.management.ObjectName;
import kafka.server.KafkaConfig;
import kafka.server.KafkaRaftServer;
import kafka.tools.StorageTool;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewPartitions;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.admin.OffsetSpec;
import org.apache.kafka.clients.admin.ScramCredentialInfo;
import org.apache.kafka.clients.admin.ScramMechanism;
import org.apache.kafka.clients.admin.UserScramCredentialUpsertion;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.common.acl.AccessControlEntry;
import org.apache.kafka.common.acl.AclBinding;
import org.apache.kafka.common.acl.AclOperation;
import org.apache.kafka.common.acl.AclPermissionType;
import org.apache.kafka.common.errors.RetriableException;
import org.apache.kafka.common.errors.TopicExistsException;
import org.apache.kafka.common.quota.ClientQuotaAlteration;
import org.apache.kafka.common.quota.ClientQuotaEntity;
import org.apache.kafka.common.resource.PatternType;
import org.apache.kafka.common.resource.ResourcePattern;
import org.apache.kafka.common.resource.ResourceType;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;
import org.apache.kafka.common.utils.Time;

/**
 * Runs Kafka's servers and clients in one JVM, because each further JVM would take seconds to start.
 *
 * <p>The argument is the bootstrap address. Each line of input is a JSON request from tests/src/kafka.rs, and gets one
 * line of JSON in response. The process ends with its input, or at the first error.
 */
public final class KafkaCluster {
    private static final ObjectMapper JSON = new ObjectMapper();
    private static final Duration POLL_INTERVAL = Duration.ofMillis(50);

    /** A process that continues with the data of a killed one needs its ID. */
    private final String clusterId = System.getProperty("cluster.id", Uuid.randomUuid().toString());
    private final Map<Integer, KafkaRaftServer> servers = new HashMap<>();
    private final Map<String, Object> clientSettings;
    private Admin admin;

    private KafkaCluster(String address) {
        clientSettings = Map.of(
                "bootstrap.servers", address,
                "enable.metrics.push", false,
                "enable.idempotence", false,
                "fetch.max.wait.ms", 10);
    }

    public static void main(String[] arguments) {
        var output = new PrintStream(System.out, true, UTF_8);
        System.setOut(System.err);
        try (var input = new BufferedReader(new InputStreamReader(System.in, UTF_8))) {
            var cluster = new KafkaCluster(arguments[0]);
            for (String line = input.readLine(); line != null; line = input.readLine()) {
                output.println(JSON.writeValueAsString(cluster.handle(JSON.readTree(line))));
            }
        } catch (Throwable error) {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
        }
        Runtime.getRuntime().halt(0);
    }

    private Object handle(JsonNode request) throws Exception {
        String topic = request.path("topic").asText();
        String user = request.path("user").asText();
        switch (request.get("command").asText()) {
            case "start" -> start(request.get("id").asInt(), request.get("file").asText());
            case "stop" -> stop(request.get("id").asInt());
            case "create_topic" -> createTopic(topic, request.get("replicas"), request.get("settings"));
            case "delete_topic" -> deleteTopic(topic);
            case "grow_topic" -> growTopic(topic, request.get("partitions").asInt());
            case "add_scram_user" ->
                    addScramUser(user, request.get("password").asText(), request.get("mechanism").asText());
            case "allow_write" -> allowWrite(user);
            case "limit_bytes" -> limitBytes(user, request.get("rate").asDouble());
            case "produce" -> produce(topic, request.get("keys"));
            case "records" -> {
                return records(topic);
            }
            case "metric" -> {
                return metric(request.get("pattern").asText(), request.get("name").asText());
            }
            default -> throw new IllegalArgumentException("unknown request: " + request);
        }
        return null;
    }

    private void start(int id, String file) throws Exception {
        String[] format = {"format", "--ignore-formatted", "--cluster-id", clusterId, "--config", file};
        if (StorageTool.execute(format, System.err) != 0) {
            throw new IllegalStateException("cannot format the storage of " + file);
        }
        var properties = new Properties();
        try (var reader = Files.newBufferedReader(Path.of(file))) {
            properties.load(reader);
        }
        var server = new KafkaRaftServer(KafkaConfig.fromProps(properties, false), Time.SYSTEM);
        server.startup();
        servers.put(id, server);
        if (admin == null) {
            admin = Admin.create(clientSettings);
        }
    }

    private void stop(int id) throws Exception {
        servers.remove(id).shutdown();
        // Otherwise the controller would refuse a restart until the broker's session has expired.
        admin.unregisterBroker(id).all().get();
    }

    /** Brokers learn of a change only after the controller has confirmed it. The test enforces the deadline. */
    private static void await(Callable<Boolean> condition) throws Exception {
        while (true) {
            try {
                if (condition.call()) {
                    return;
                }
            } catch (ExecutionException error) {
                if (!(error.getCause() instanceof RetriableException)) {
                    throw error;
                }
            }
            Thread.sleep(POLL_INTERVAL.toMillis());
        }
    }

    /** Only a partition's leader reports its end offset. */
    private void awaitLeaders(String topic, int partitions) throws Exception {
        var ends = new HashMap<TopicPartition, OffsetSpec>();
        for (int partition = 0; partition < partitions; partition++) {
            ends.put(new TopicPartition(topic, partition), OffsetSpec.latest());
        }
        await(() -> admin.listOffsets(ends).all().get().size() == partitions);
    }

    private void createTopic(String topic, JsonNode replicas, JsonNode settings) throws Exception {
        var assignments = new HashMap<Integer, List<Integer>>();
        for (JsonNode brokers : replicas) {
            assignments.put(assignments.size(), JSON.readerForListOf(Integer.class).readValue(brokers));
        }
        var definition = new NewTopic(topic, assignments).configs(JSON.readerForMapOf(String.class).readValue(settings));
        try {
            admin.createTopics(List.of(definition)).all().get();
        } catch (ExecutionException error) {
            // The client repeats its request if the broker closes the connection as idle before it responds.
            if (!(error.getCause() instanceof TopicExistsException)) {
                throw error;
            }
        }
        awaitLeaders(topic, assignments.size());
    }

    private void deleteTopic(String topic) throws Exception {
        admin.deleteTopics(List.of(topic)).all().get();
        // A broker drops the topic from its metadata first, and accepts records until it has closed the logs.
        var logs = new ObjectName("kafka.log:type=Log,topic=" + topic + ",*");
        await(() -> ManagementFactory.getPlatformMBeanServer().queryNames(logs, null).isEmpty());
    }

    private void growTopic(String topic, int partitions) throws Exception {
        admin.createPartitions(Map.of(topic, NewPartitions.increaseTo(partitions))).all().get();
        awaitLeaders(topic, partitions);
    }

    private void addScramUser(String user, String password, String mechanism) throws Exception {
        var credential = new ScramCredentialInfo(ScramMechanism.fromMechanismName(mechanism), 4096);
        admin.alterUserScramCredentials(List.of(new UserScramCredentialUpsertion(user, credential, password))).all().get();
    }

    private void allowWrite(String user) throws Exception {
        var topics = new ResourcePattern(ResourceType.TOPIC, "*", PatternType.LITERAL);
        var entry = new AccessControlEntry("User:" + user, "*", AclOperation.WRITE, AclPermissionType.ALLOW);
        admin.createAcls(List.of(new AclBinding(topics, entry))).all().get();
    }

    private void limitBytes(String user, double rate) throws Exception {
        var entity = new ClientQuotaEntity(Map.of(ClientQuotaEntity.USER, user));
        var quota = new ClientQuotaAlteration.Op("producer_byte_rate", rate);
        admin.alterClientQuotas(List.of(new ClientQuotaAlteration(entity, List.of(quota)))).all().get();
    }

    private void produce(String topic, JsonNode keys) throws Exception {
        try (var producer = new KafkaProducer<>(clientSettings, new StringSerializer(), new StringSerializer())) {
            for (JsonNode key : keys) {
                producer.send(new ProducerRecord<>(topic, key.asText(), "")).get();
            }
        }
    }

    private List<Object> records(String topic) {
        var records = new ArrayList<Object>();
        try (var consumer = new KafkaConsumer<>(clientSettings, new StringDeserializer(), new StringDeserializer())) {
            var partitions =
                    consumer.partitionsFor(topic).stream().map(info -> new TopicPartition(topic, info.partition())).toList();
            consumer.assign(partitions);
            consumer.seekToBeginning(partitions);
            var ends = consumer.endOffsets(partitions);
            while (partitions.stream().anyMatch(partition -> consumer.position(partition) < ends.get(partition))) {
                consumer.poll(POLL_INTERVAL).forEach(record -> records.add(describe(record)));
            }
        }
        return records;
    }

    /** Lists the fields in the order of {@code Record} in tests/src/kafka.rs. */
    private static List<Object> describe(ConsumerRecord<String, String> record) {
        var headers = new HashMap<String, String>();
        record.headers().forEach(header -> headers.put(header.key(), new String(header.value(), UTF_8)));
        return Arrays.asList(record.partition(), record.timestamp(), record.key(), record.value(), headers);
    }

    private static double metric(String pattern, String name) throws Exception {
        var registry = ManagementFactory.getPlatformMBeanServer();
        var beans = registry.queryNames(new ObjectName(pattern), null);
        if (beans.isEmpty()) {
            throw new IllegalArgumentException("no metric matches " + pattern);
        }
        double sum = 0;
        for (ObjectName bean : beans) {
            double value = ((Number) registry.getAttribute(bean, name)).doubleValue();
            sum += Double.isNaN(value) ? 0 : value;
        }
        return sum;
    }
}
