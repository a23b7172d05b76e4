import java.util.concurrent.Semaphore;
import org.eclipse.paho.mqttv5.client.IMqttToken;
import org.eclipse.paho.mqttv5.client.MqttAsyncClient;
import org.eclipse.paho.mqttv5.client.MqttCallback;
import org.eclipse.paho.mqttv5.client.MqttConnectionOptions;
import org.eclipse.paho.mqttv5.client.MqttDisconnectResponse;
import org.eclipse.paho.mqttv5.client.persist.MemoryPersistence;
import org.eclipse.paho.mqttv5.common.MqttException;
import org.eclipse.paho.mqttv5.common.MqttMessage;
import org.eclipse.paho.mqttv5.common.packet.MqttProperties;

/** Paho's client for MQTT 5. */
final class Paho5 implements Library, MqttCallback {
    /** Below the broker's Receive Maximum, at which the library throws an exception instead of waiting. */
    private static final int WINDOW = 48;

    private final Semaphore window = new Semaphore(WINDOW);
    private final MqttAsyncClient client;

    Paho5(String clientId, String host, int port) throws MqttException {
        client = new MqttAsyncClient("tcp://" + host + ":" + port, clientId, new MemoryPersistence());
        client.setCallback(this);
    }

    @Override
    public boolean connect() throws MqttException {
        var options = new MqttConnectionOptions();
        options.setCleanStart(false);
        options.setSessionExpiryInterval(SESSION_EXPIRY_SECONDS);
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
        for (int number = 0; number < count; number++) {
            window.acquireUninterruptibly();
            client.publish(topic, Driver.payload(number), qos, false);
        }
        window.acquireUninterruptibly(WINDOW);
        window.release(WINDOW);
    }

    @Override
    public void messageArrived(String topic, MqttMessage message) {
        Driver.reportMessage(topic, message.getQos(), message.getPayload());
    }

    @Override
    public void disconnected(MqttDisconnectResponse response) {
        Driver.reportDisconnect(response);
    }

    @Override
    public void mqttErrorOccurred(MqttException error) {
        System.out.println("error " + error);
    }

    /** A token completes while the library still counts its message as in flight. This callback comes afterwards. */
    @Override
    public void deliveryComplete(IMqttToken token) {
        window.release();
    }

    @Override
    public void connectComplete(boolean reconnect, String server) {}

    @Override
    public void authPacketArrived(int reason, MqttProperties properties) {}
}
