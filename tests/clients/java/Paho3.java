import java.util.ArrayList;
import org.eclipse.paho.client.mqttv3.IMqttDeliveryToken;
import org.eclipse.paho.client.mqttv3.MqttAsyncClient;
import org.eclipse.paho.client.mqttv3.MqttCallback;
import org.eclipse.paho.client.mqttv3.MqttConnectOptions;
import org.eclipse.paho.client.mqttv3.MqttException;
import org.eclipse.paho.client.mqttv3.MqttMessage;
import org.eclipse.paho.client.mqttv3.persist.MemoryPersistence;

/** Paho's client for MQTT 3.1.1. */
final class Paho3 implements Library, MqttCallback {
    private final MqttAsyncClient client;

    Paho3(String clientId, String host, int port) throws MqttException {
        client = new MqttAsyncClient("tcp://" + host + ":" + port, clientId, new MemoryPersistence());
        client.setCallback(this);
    }

    @Override
    public boolean connect() throws MqttException {
        var options = new MqttConnectOptions();
        options.setMqttVersion(MqttConnectOptions.MQTT_VERSION_3_1_1);
        options.setCleanSession(false);
        // By default, the library throws an exception at the eleventh message in flight.
        options.setMaxInflight(65_535);
        var token = client.connect(options);
        token.waitForCompletion();
        return token.getSessionPresent();
    }

    @Override
    public void subscribe(String filter, int qos) throws MqttException {
        client.subscribe(filter, qos).waitForCompletion();
    }

    @Override
    public void publish(String topic, int qos, int count) throws MqttException {
        var tokens = new ArrayList<IMqttDeliveryToken>();
        for (int number = 0; number < count; number++) {
            tokens.add(client.publish(topic, Driver.payload(number), qos, false));
        }
        for (var token : tokens) {
            token.waitForCompletion();
        }
    }

    @Override
    public void messageArrived(String topic, MqttMessage message) {
        Driver.reportMessage(topic, message.getQos(), message.getPayload());
    }

    @Override
    public void connectionLost(Throwable cause) {
        Driver.reportDisconnect(cause);
    }

    @Override
    public void deliveryComplete(IMqttDeliveryToken token) {}
}
