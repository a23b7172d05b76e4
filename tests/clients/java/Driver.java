import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.logging.Level;
import java.util.logging.Logger;

/** Runs an MQTT client library. tests/tests/delivery/client_libraries.rs describes the arguments, commands and events. */
public final class Driver {
    private Driver() {}

    public static void main(String[] arguments) {
        // Paho logs every PUBCOMP.
        Logger.getLogger("").setLevel(Level.WARNING);
        try (var input = new BufferedReader(new InputStreamReader(System.in, UTF_8))) {
            Library library = create(arguments[0], arguments[1], Integer.parseInt(arguments[2]));
            for (String line = input.readLine(); line != null; line = input.readLine()) {
                System.out.println(execute(library, line.split(" ")));
            }
        } catch (Throwable error) {
            error.printStackTrace();
            System.exit(1);
        }
        System.exit(0);
    }

    private static Library create(String name, String host, int port) throws Exception {
        return switch (name) {
            case "hivemq3" -> new HiveMq3(name, host, port);
            case "hivemq5" -> new HiveMq5(name, host, port);
            case "paho3" -> new Paho3(name, host, port);
            case "paho5" -> new Paho5(name, host, port);
            default -> throw new IllegalArgumentException("unknown library: " + name);
        };
    }

    private static String execute(Library library, String[] words) throws Exception {
        return switch (words[0]) {
            case "connect" -> "connected " + library.connect();
            case "subscribe" -> {
                library.subscribe(words[1], Integer.parseInt(words[2]));
                yield "subscribed";
            }
            case "publish" -> {
                library.publish(words[1], Integer.parseInt(words[2]), Integer.parseInt(words[3]));
                yield "published";
            }
            default -> throw new IllegalArgumentException("unknown command: " + words[0]);
        };
    }

    static byte[] payload(int number) {
        return Integer.toString(number).getBytes(UTF_8);
    }

    static void reportMessage(String topic, int qos, byte[] payload) {
        System.out.println("message " + topic + " " + qos + " " + new String(payload, UTF_8));
    }

    static void reportDisconnect(Object cause) {
        System.err.println("disconnected: " + cause);
        System.out.println("disconnected");
    }
}
