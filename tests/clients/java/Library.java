/** A client with a persistent session. Each method returns when its exchange with the broker is complete. */
interface Library {
    long SESSION_EXPIRY_SECONDS = 3600;

    /** Returns the Session Present flag. */
    boolean connect() throws Exception;

    void subscribe(String filter, int qos) throws Exception;

    /** Publishes the numbers below {@code count}, with many of them in flight. */
    void publish(String topic, int qos, int count) throws Exception;
}
