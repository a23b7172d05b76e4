import type { Schemas } from "../../api/client";
import { formatBytes, formatCount } from "../../ui/format";

export type Limit = Schemas["LimitView"];

export type LimitKind = Pick<Limit, "name" | "unit">;

/** The API reports units only with a tenant's limits, and a plan can exist before any tenant. */
const LIMITS: Record<string, { label: string; unit: string }> = {
  connections: { label: "Connections", unit: "count" },
  connects_per_second: { label: "Login rate", unit: "per second" },
  persistent_sessions: { label: "Persistent sessions", unit: "count" },
  subscriptions: { label: "Subscriptions", unit: "count" },
  subscriptions_per_client: { label: "Subscriptions per client", unit: "count" },
  shared_groups: { label: "Shared groups", unit: "count" },
  group_members: { label: "Members per group", unit: "count" },
  publishes_per_second: { label: "Incoming messages", unit: "per second" },
  publish_bytes_per_second: { label: "Incoming traffic", unit: "bytes per second" },
  deliveries_per_second: { label: "Outgoing messages", unit: "per second" },
  delivery_bytes_per_second: { label: "Outgoing traffic", unit: "bytes per second" },
  retained_messages: { label: "Retained messages", unit: "count" },
  retained_bytes: { label: "Size of all retained messages", unit: "bytes" },
  offline_messages: { label: "Queued messages per offline device", unit: "count" },
  offline_bytes: { label: "Queue size per offline device", unit: "bytes" },
  application_bytes: { label: "Queue size per offline application", unit: "bytes" },
  log_bytes: { label: "Message storage", unit: "bytes" },
  packet_size: { label: "Packet size", unit: "bytes" },
  topic_bytes: { label: "Topic length", unit: "bytes" },
  topic_levels: { label: "Topic depth", unit: "levels" },
  max_qos: { label: "Highest QoS", unit: "0, 1 or 2" },
  session_expiry: { label: "Longest session expiry", unit: "time" },
  keep_alive_min: { label: "Shortest keep alive", unit: "time" },
  keep_alive_max: { label: "Longest keep alive", unit: "time" },
  receive_maximum: { label: "Unacknowledged publishes per client", unit: "number" },
  topic_alias_maximum: { label: "Topic aliases per client", unit: "number" },
  wildcards: { label: "Wildcard subscriptions", unit: "true or false" },
  shared_subscriptions: { label: "Shared subscriptions", unit: "true or false" },
  retain: { label: "Retain flag", unit: "true or false" },
  weight: { label: "Share of contended resources", unit: "count" },
  reserved_memory: { label: "Reserved memory per node", unit: "bytes" },
  reserved_storage: { label: "Reserved storage", unit: "bytes" },
};

export const LIMIT_NAMES = Object.keys(LIMITS);

export const kindOf = (name: string): LimitKind => ({ name, unit: LIMITS[name]?.unit ?? "count" });

export const labelOf = ({ name }: LimitKind) => LIMITS[name]?.label ?? name;

/** The API reports an explicit "none" as the largest 64-bit number. */
export const finite = (value?: number | null) => (value != null && value < 2 ** 64 ? value : undefined);

/** Uses the largest unit that needs no rounding. */
function formatSeconds(seconds: number) {
  const units = Object.entries({ day: 86_400, hour: 3600, minute: 60 });
  const [unit, size] = units.find(([, size]) => seconds > 0 && seconds % size === 0) ?? ["second", 1];
  return (seconds / size).toLocaleString("en", { style: "unit", unit, unitDisplay: "long" });
}

export function formatAmount({ unit }: LimitKind, value: number) {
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
