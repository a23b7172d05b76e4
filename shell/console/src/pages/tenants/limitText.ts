import type { Schemas } from "../../api/client";
import { formatBytes, formatCount } from "../../ui/format";

export type Limit = Schemas["LimitView"];

const LABELS: Record<string, string> = {
  connections: "Connections",
  connects_per_second: "Login rate",
  persistent_sessions: "Persistent sessions",
  subscriptions: "Subscriptions",
  subscriptions_per_client: "Subscriptions per client",
  shared_groups: "Shared groups",
  group_members: "Members per group",
  publishes_per_second: "Incoming messages",
  publish_bytes_per_second: "Incoming traffic",
  deliveries_per_second: "Outgoing messages",
  delivery_bytes_per_second: "Outgoing traffic",
  retained_messages: "Retained messages",
  retained_bytes: "Size of all retained messages",
  offline_messages: "Queued messages per offline device",
  offline_bytes: "Queue size per offline device",
  application_bytes: "Queue size per offline application",
  log_bytes: "Message storage",
  packet_size: "Packet size",
  topic_bytes: "Topic length",
  topic_levels: "Topic depth",
  max_qos: "Highest QoS",
  session_expiry: "Longest session expiry",
  keep_alive_min: "Shortest keep alive",
  keep_alive_max: "Longest keep alive",
  receive_maximum: "Unacknowledged publishes per client",
  topic_alias_maximum: "Topic aliases per client",
  wildcards: "Wildcard subscriptions",
  shared_subscriptions: "Shared subscriptions",
  retain: "Retain flag",
  weight: "Share of contended resources",
  reserved_memory: "Reserved memory per node",
  reserved_storage: "Reserved storage",
};

export const labelOf = ({ name }: Limit) => LABELS[name] ?? name;

/** Uses the largest unit that needs no rounding. */
function formatSeconds(seconds: number) {
  const units = Object.entries({ day: 86_400, hour: 3600, minute: 60 });
  const [unit, size] = units.find(([, size]) => seconds > 0 && seconds % size === 0) ?? ["second", 1];
  return (seconds / size).toLocaleString("en", { style: "unit", unit, unitDisplay: "long" });
}

export function formatAmount({ unit }: Limit, value: number) {
  switch (unit) {
    case "bytes":
      return formatBytes(value);
    case "bytes per second":
      return `${formatBytes(value)} per second`;
    case "per second":
    case "levels":
      return `${formatCount(value)} ${unit}`;
    case "time":
      return formatSeconds(value);
    case "true or false":
      return value ? "Allowed" : "Not allowed";
    default:
      return formatCount(value);
  }
}
