// The form fields that connector types share. They follow the broker's `ConnectorKeys`.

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
}

export interface Definition {
  label: string;
  schemes: string[];
  example: string;
  hasInboundRoutes?: boolean;
  canBeShared?: boolean;
  /** What its test checks, unless that is a login. */
  testScope?: string;
  /** The keys between the routes and the two checkboxes. */
  common: Key[];
  /** Grouped by heading. */
  advanced: Record<string, Key[]>;
}

export const FIELD_SYNTAX = "One NAME=EXPRESSION per line.";

export const SELECTOR: Key[] = [
  { name: "tenants", label: "Tenants", input: "words", help: "Separated by commas. * matches any text." },
  { name: "plans", label: "Plans", input: "words", help: "Their tenants are selected too." },
];
export const POOL_SIZE: Key = {
  name: "concurrency",
  label: "Connections per edge",
  input: "number",
  fallback: "4",
  help: "All tenants take turns on them.",
};

export const USERNAME: Key = { name: "username", label: "User name" };
export const PASSWORD: Key = { name: "password", label: "Password", secret: true };
export const WHERE: Key = {
  name: "where",
  label: "Condition (where)",
  input: "block",
  help: "A CEL expression that selects outbound messages. Empty: all. Example: payload.value > 0",
};
export const EACH: Key = {
  name: "each",
  label: "One row per item (each)",
  help: "For databases: a CEL expression for a list or a map. Other expressions then have item. Example: payload.readings",
};
export const CONCURRENCY: Key = { name: "concurrency", label: "Concurrent requests", input: "number", fallback: "4" };
export const ROUND_ROBIN: Key = {
  name: "round_robin",
  label: "Stay with any address that works instead of returning to the first",
  input: "checkbox",
};
export const BATCH: Key = { name: "batch", label: "Messages per batch", input: "number", fallback: "500" };
export const FORMAT: Key = { name: "format", label: "Format", input: ["auto", "raw", "json"], help: "auto: raw." };
export const EVENTS: Key = {
  name: "events",
  label: "Client events",
  input: "words",
  help: "connect, disconnect, subscribe",
};

export const fields = (otherUse = ""): Key => ({
  name: "fields",
  label: "Fields",
  input: "lines",
  help: `${FIELD_SYNTAX} They replace the message with a JSON object${otherUse}. Example: device=levels[1]`,
});

export const messages = (...own: Key[]): Key[] => [
  ...own,
  { name: "window", label: "Unacknowledged messages", input: "number", fallback: "1000" },
  { name: "rate", label: "Messages per second", input: "number", fallback: "0", help: "0: unlimited." },
  { name: "max_message_size", label: "Maximum message size", fallback: "256MiB" },
  { name: "dead_letter_topic", label: "Dead letter topic", help: "Receives messages that the target rejects." },
  { name: "keep_dead_letters", label: "Keep dead letters to send them again", input: "checkbox", fallback: true },
];

export const connection = (...own: Key[]): Key[] => [
  { name: "timeout", label: "Timeout", fallback: "15s" },
  { name: "state_topic", label: "Local state topic", help: "Retained 1 while connected, otherwise 0." },
  { name: "retry_min", label: "First retry pause", fallback: "500ms" },
  { name: "retry_max", label: "Longest retry pause", fallback: "30s" },
  ...own,
  { name: "use_proxy", label: "Use the broker's HTTPS_PROXY for TLS connections", input: "checkbox", fallback: true },
];

export const tls = (...own: Key[]): Key[] => [
  { name: "ca", label: "CA certificates", input: "block", help: "PEM. Empty: the system's CAs." },
  { name: "cert", label: "Client certificate", input: "block", help: "PEM, with its chain." },
  { name: "key", label: "Private key", input: "block", secret: true, help: "PEM." },
  {
    name: "tls_allow",
    label: "Certificate exceptions",
    input: "words",
    help: "pinned: itself one of the CA certificates. common_name: names its host only in the CN. v1: X.509 version 1.",
  },
  ...own,
  { name: "verify_host", label: "Verify the target's host name", input: "checkbox", fallback: true },
];
