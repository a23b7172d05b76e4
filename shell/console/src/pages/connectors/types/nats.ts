import * as keys from "../keys";

export const nats: keys.Definition = {
  label: "NATS",
  schemes: ["nats", "natss"],
  example: "nats://nats.example.com:4222",
  hasInboundRoutes: true,
  canBeShared: true,
  common: [keys.USERNAME, keys.PASSWORD, { name: "token", label: "Token", secret: true }, keys.WHERE, keys.fields()],
  advanced: {
    Protocol: [
      { name: "credentials", label: "Credentials", input: "block", secret: true, help: "Contents of a .creds file." },
      { name: "jetstream", label: "Use JetStream and wait for its acknowledgements", input: "checkbox" },
      { name: "stream", label: "Stream", help: "Required for inbound routes with JetStream." },
      {
        name: "id_suffix",
        label: "Message ID suffix",
        help: "Appended to Nats-Msg-Id. With a new one, the stream stores the messages of a rewind again.",
      },
      { name: "event_topic", label: "Subject prefix of client events", fallback: "client-events" },
    ],
    Messages: keys.messages(keys.FORMAT, keys.EVENTS, keys.BATCH),
    Connection: keys.connection(),
    TLS: keys.tls(),
  },
};
