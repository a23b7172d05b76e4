import * as keys from "../keys";

export const kafka: keys.Definition = {
  label: "Kafka",
  schemes: ["kafka", "kafkas"],
  example: "kafka://kafka.example.com:9092",
  canBeShared: true,
  common: [
    { name: "kafka_topic", label: "Kafka topic", required: true, help: "It must exist." },
    keys.USERNAME,
    keys.PASSWORD,
    keys.WHERE,
    keys.fields(),
  ],
  advanced: {
    Protocol: [
      { name: "sasl", label: "SASL mechanism", input: ["plain", "scram-sha-256", "scram-sha-512"] },
      { name: "key_level", label: "Record key", input: "number", fallback: "0", help: "Topic level. 0: whole topic." },
      { name: "compression", label: "Compression", input: ["none", "gzip", "snappy"] },
      { name: "tombstones", label: "Send empty payloads as tombstones", input: "checkbox", fallback: false },
    ],
    "OAuth 2.0 client credentials": [
      { name: "oauth_token_url", label: "Token URL", help: "Logs in with OAUTHBEARER, without a user name." },
      { name: "oauth_auth", label: "Client authentication", input: ["basic", "body"] },
      { name: "oauth_client_id", label: "Client ID" },
      { name: "oauth_client_secret", label: "Client secret", secret: true },
      { name: "oauth_scope", label: "Scopes", help: "Separated by spaces." },
      { name: "oauth_audience", label: "Audience" },
      { name: "oauth_extensions", label: "SASL extensions", input: "lines", help: "One NAME=VALUE per line." },
    ],
    Messages: keys.messages(keys.FORMAT, keys.EVENTS, keys.BATCH),
    Connection: keys.connection(),
    TLS: keys.tls(),
  },
};
