import com.hivemq.client.mqtt.MqttGlobalPublishFilter;
import com.hivemq.client.mqtt.datatypes.MqttQos;
import com.hivemq.client.mqtt.mqtt5.Mqtt5AsyncClient;
import com.hivemq.client.mqtt.mqtt5.Mqtt5Client;
import com.hivemq.client.mqtt.mqtt5.message.publish.Mqtt5PublishResult;
import java.util.ArrayList;
import java.util.concurrent.CompletableFuture;

/** HiveMQ's client with MQTT 5. */
final class HiveMq5 implements Library {
    private final Mqtt5AsyncClient client;

    HiveMq5(String clientId, String host, int port) {
        client = Mqtt5Client.builder()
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
        var connack = client.connectWith().cleanStart(false).sessionExpiryInterval(SESSION_EXPIRY_SECONDS).send().join();
        return connack.isSessionPresent();
    }

    @Override
    public void subscribe(String filter, int qos) {
        client.subscribeWith().topicFilter(filter).qos(MqttQos.fromCode(qos)).send().join();
    }

    @Override
    public void publish(String topic, int qos, int count) {
        var results = new ArrayList<CompletableFuture<Mqtt5PublishResult>>();
        for (int number = 0; number < count; number++) {
            results.add(client.publishWith().topic(topic).qos(MqttQos.fromCode(qos)).payload(Driver.payload(number)).send());
        }
        for (var result : results) {
            result.join().getError().ifPresent(error -> {
                throw new IllegalStateException(error);
            });
        }
    }
}
