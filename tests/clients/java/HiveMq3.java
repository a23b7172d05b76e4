import com.hivemq.client.mqtt.MqttGlobalPublishFilter;
import com.hivemq.client.mqtt.datatypes.MqttQos;
import com.hivemq.client.mqtt.mqtt3.Mqtt3AsyncClient;
import com.hivemq.client.mqtt.mqtt3.Mqtt3Client;
import com.hivemq.client.mqtt.mqtt3.message.publish.Mqtt3Publish;
import java.util.ArrayList;
import java.util.concurrent.CompletableFuture;

/** HiveMQ's client with MQTT 3.1.1. */
final class HiveMq3 implements Library {
    private final Mqtt3AsyncClient client;

    HiveMq3(String clientId, String host, int port) {
        client = Mqtt3Client.builder()
                .identifier(clientId)
                .serverHost(host)
                .serverPort(port)
                .addDisconnectedListener(context -> Driver.reportDisconnect(context.getCause()))
                .buildAsync();
        client.publishes(MqttGlobalPublishFilter.ALL, message ->
                Driver.reportMessage(message.getTopic().toString(), message.getQos().getCode(), message.getPayloadAsBytes()));
    }

    @Override
    public boolean connect() {
        var connack = client.connectWith().cleanSession(false).send().join();
        return connack.isSessionPresent();
    }

    @Override
    public void subscribe(String filter, int qos) {
        client.subscribeWith().topicFilter(filter).qos(MqttQos.fromCode(qos)).send().join();
    }

    @Override
    public void publish(String topic, int qos, int count) {
        var results = new ArrayList<CompletableFuture<Mqtt3Publish>>();
        for (int number = 0; number < count; number++) {
            results.add(client.publishWith().topic(topic).qos(MqttQos.fromCode(qos)).payload(Driver.payload(number)).send());
        }
        for (var result : results) {
            result.join();
        }
    }
}
