// The settings of each connector type. They follow `ConnectorKeys` in the broker's config/connector.rs.
import type { Schemas } from "../../api/client";
import { CHATS } from "./chats";

export type Connector = Schemas["ConnectorView"];
export type ConnectorType = keyof typeof TYPES;

export const TYPES = {
  mqtt: { label: "MQTT bridge", schemes: ["mqtt", "mqtts", "ws", "wss"], example: "mqtts://broker.example.com:8883" },
  http: { label: "Webhook", schemes: ["http", "https"], example: "https://example.com/events" },
  kafka: { label: "Kafka", schemes: ["kafka", "kafkas"], example: "kafka://kafka.example.com:9092" },
  nats: { label: "NATS", schemes: ["nats", "natss"], example: "nats://nats.example.com:4222" },
  postgres: {
    label: "PostgreSQL",
    schemes: ["postgres", "postgresql"],
    example: "postgres://db.example.com:5432/iot?sslmode=verify-full",
  },
};

export const typeOf = (connector: Connector) => connector.type as ConnectorType;

export interface Key {
  name: string;
  label: string;
  /**
   * `lines` and `words` are lists, `block` is multi-line text, and an array holds the choices with the default first.
   * Default: one line of text.
   */
  input?: "number" | "lines" | "words" | "block" | "checkbox" | string[];
  /** The broker's default, shown while the key is not set. */
  fallback?: string | boolean;
  help?: string;
  /** The API never returns its value. */
  secret?: boolean;
  required?: boolean;
  /** The types that have this key. Default: all. */
  types?: ConnectorType[];
}

const NOT_MQTT: ConnectorType[] = ["http", "kafka", "nats", "postgres"];
const WITH_FORMAT: ConnectorType[] = ["http", "kafka", "nats"];
const FIELD_SYNTAX = "One NAME=EXPRESSION per line.";
const ROUTE_SYNTAX = "One per line: PATTERN [DIRECTION [QOS [LOCAL_PREFIX [REMOTE_PREFIX]]]].";

const only = (type: ConnectorType, keys: Key[]) => keys.map((key) => ({ ...key, types: [type] }));

function common(type: ConnectorType): Key[] {
  const inbound = type === "mqtt" || type === "nats";
  return [
    {
      name: "url",
      label: "URLs",
      input: "lines",
      required: true,
      help: `One per line, tried in order. Example: ${TYPES[type].example}`,
    },
    {
      name: "topics",
      label: "Routes",
      input: "lines",
      help: `${ROUTE_SYNTAX} ${inbound ? "The direction is out, in or both. " : ""}Example: sensors/# out 1`,
    },
    { name: "kafka_topic", label: "Kafka topic", required: true, help: "It must exist.", types: ["kafka"] },
    { name: "username", label: "User name", required: type === "postgres" },
    { name: "password", label: "Password", secret: true },
    { name: "token", label: type === "http" ? "Bearer token" : "Token", secret: true, types: ["http", "nats"] },
    {
      name: "table",
      label: "Table",
      fallback: "mqtt_messages",
      help: "NAME or SCHEMA.NAME. It must exist.",
      types: ["postgres"],
    },
    {
      name: "where",
      label: "Condition (where)",
      input: "block",
      help: "A CEL expression that selects outbound messages. Empty: all. Example: payload.value > 0",
    },
    {
      name: "each",
      label: "One row per item (each)",
      help: "For databases: a CEL expression for a list or a map. Other expressions then have item. Example: payload.readings",
      types: ["http", "postgres"],
    },
    {
      name: "fields",
      label: "Fields",
      input: "lines",
      help: `${FIELD_SYNTAX} They replace the message with a JSON object${type === "http" ? ", or are the fields of an InfluxDB point" : ""}. Example: device=levels[1]`,
      types: ["mqtt", ...WITH_FORMAT],
    },
    {
      name: "columns",
      label: "Columns",
      input: "lines",
      help: `${FIELD_SYNTAX} id and time are added. Empty: the default table. Example: device=levels[1]`,
      types: ["postgres"],
    },
    { name: "keep_qos0", label: "Store QoS 0 messages and deliver them like QoS 1", input: "checkbox" },
    { name: "enabled", label: "Enabled", input: "checkbox", fallback: true },
  ];
}

const ADVANCED: Record<string, Key[]> = {
  Protocol: [
    ...only("mqtt", [
      { name: "protocol", label: "MQTT version", input: ["5", "3.1.1", "3.1"] },
      { name: "client_id", label: "Remote client ID", fallback: "Derived from the name" },
      { name: "keep_alive", label: "Keep alive", fallback: "30s" },
      { name: "session_expiry", label: "Session expiry (MQTT 5)", fallback: "7d" },
      { name: "remote_state_topic", label: "Remote state topic", help: "Retained 1 while connected, otherwise 0." },
      { name: "clean_start", label: "Discard the remote session on every connection", input: "checkbox" },
      { name: "retain", label: "Forward the retain flag", input: "checkbox", fallback: true },
      { name: "bridge_flag", label: "Prevent echoes with the bridge flag (MQTT 3)", input: "checkbox", fallback: true },
    ]),
    ...only("http", [
      { name: "headers", label: "Headers", input: "lines", secret: true, help: "One name: value per line." },
      { name: "hmac_secret", label: "Signing secret", secret: true, help: "Key of the Mast-Signature header." },
    ]),
    { name: "concurrency", label: "Concurrent requests", input: "number", fallback: "4", types: ["http", "postgres"] },
    ...only("kafka", [
      { name: "sasl", label: "SASL mechanism", input: ["plain", "scram-sha-256", "scram-sha-512"] },
      { name: "key_level", label: "Record key", input: "number", fallback: "0", help: "Topic level. 0: whole topic." },
    ]),
    ...only("nats", [
      { name: "credentials", label: "Credentials", input: "block", secret: true, help: "Contents of a .creds file." },
      { name: "jetstream", label: "Use JetStream and wait for its acknowledgements", input: "checkbox" },
      { name: "stream", label: "Stream", help: "Required for inbound routes with JetStream." },
      {
        name: "id_suffix",
        label: "Message ID suffix",
        help: "Appended to Nats-Msg-Id, so that one stream keeps the copies from several connectors.",
      },
      { name: "event_topic", label: "Subject prefix of client events", fallback: "client-events" },
    ]),
  ],
  "OAuth 2.0 client credentials": only("http", [
    { name: "oauth_token_url", label: "Token URL", help: "Cannot be combined with a user name or bearer token." },
    {
      name: "oauth_auth",
      label: "Client authentication",
      input: ["basic", "body"],
      help: "Sends the ID and secret with basic authentication or in the body.",
    },
    { name: "oauth_client_id", label: "Client ID" },
    { name: "oauth_client_secret", label: "Client secret", secret: true },
    { name: "oauth_scope", label: "Scopes", help: "Separated by spaces." },
    { name: "oauth_audience", label: "Audience" },
  ]),
  Messages: [
    { name: "format", label: "Format", input: ["auto", "raw", "json"], help: "auto: raw.", types: ["kafka", "nats"] },
    {
      name: "format",
      label: "Format",
      input: ["auto", "raw", "json", "jsoneachrow", "influx", ...Object.keys(CHATS)],
      help: "auto: json. jsoneachrow: ClickHouse. influx: line protocol. The others are chats, which take no client events.",
      types: ["http"],
    },
    {
      name: "events",
      label: "Client events",
      input: "words",
      help: "connect, disconnect, subscribe",
      types: WITH_FORMAT,
    },
    { name: "batch", label: "Messages per batch", input: "number", fallback: "500", types: NOT_MQTT },
    { name: "window", label: "Unacknowledged messages", input: "number", fallback: "1000" },
    { name: "rate", label: "Messages per second", input: "number", fallback: "0", help: "0: unlimited." },
    { name: "max_message_size", label: "Maximum message size", fallback: "256MiB" },
    { name: "dead_letter_topic", label: "Dead letter topic", help: "Receives messages that the target rejects." },
    { name: "keep_dead_letters", label: "Keep dead letters to send them again", input: "checkbox", fallback: true },
  ],
  "InfluxDB (format influx)": only("http", [
    { name: "measurement", label: "Measurement", fallback: "mqtt" },
    { name: "tags", label: "Tags", input: "lines", help: `${FIELD_SYNTAX} Empty: the topic.` },
  ]),
  Connection: [
    { name: "timeout", label: "Timeout", fallback: "15s" },
    { name: "state_topic", label: "Local state topic", help: "Retained 1 while connected, otherwise 0." },
    { name: "retry_min", label: "First retry pause", fallback: "500ms" },
    { name: "retry_max", label: "Longest retry pause", fallback: "30s" },
    {
      name: "round_robin",
      label: "Stay with any address that works instead of returning to the first",
      input: "checkbox",
      types: ["mqtt", "http", "postgres"],
    },
    { name: "use_proxy", label: "Use the broker's HTTPS_PROXY for TLS connections", input: "checkbox", fallback: true },
  ],
  TLS: [
    { name: "ca", label: "CA certificates", input: "block", help: "PEM. Empty: the system's CAs." },
    { name: "cert", label: "Client certificate", input: "block", help: "PEM, with its chain." },
    { name: "key", label: "Private key", input: "block", secret: true, help: "PEM." },
    {
      name: "tls_allow",
      label: "Certificate exceptions",
      input: "words",
      help: "pinned: itself one of the CA certificates. common_name: names its host only in the CN. v1: X.509 version 1.",
    },
    { name: "alpn", label: "ALPN protocol", types: ["mqtt"] },
    { name: "verify_host", label: "Verify the target's host name", input: "checkbox", fallback: true },
  ],
};

/** The keys that the API can set for a type. `advanced` is grouped by heading. */
export function keysOf(type: ConnectorType) {
  const ofType = (keys: Key[]) => keys.filter(({ types }) => !types || types.includes(type));
  return {
    common: ofType(common(type)),
    advanced: Object.entries(ADVANCED)
      .map(([heading, keys]) => ({ heading, keys: ofType(keys) }))
      .filter(({ keys }) => keys.length > 0),
  };
}
