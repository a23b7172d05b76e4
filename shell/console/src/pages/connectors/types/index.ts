import type { Schemas } from "../../../api/client";
import { POOL_SIZE, SELECTOR, type Key } from "../keys";
import { http } from "./http";
import { kafka } from "./kafka";
import { local } from "./local";
import { mqtt } from "./mqtt";
import { nats } from "./nats";
import { postgres } from "./postgres";

export const TYPES = { mqtt, http, kafka, nats, postgres, local };

export type Connector = Schemas["ConnectorView"];
export type ConnectorType = keyof typeof TYPES;

export const typeOf = (connector: Connector) => connector.type as ConnectorType;

const ROUTE_SYNTAX = "One per line: PATTERN [DIRECTION [QOS [LOCAL_PREFIX [REMOTE_PREFIX]]]].";

/** The keys that the API can set for a type. */
export function keysOf(type: ConnectorType, { isShared }: { isShared: boolean }) {
  const { example, hasInboundRoutes, common: own, advanced } = TYPES[type];
  const urlHelp = type === "local" ? `Enter ${example}` : `One per line, tried in order. Example: ${example}`;
  const directions = hasInboundRoutes && !isShared ? "The direction is out, in or both. " : "";
  const common: Key[] = [
    ...(isShared ? SELECTOR : []),
    { name: "url", label: "URLs", input: "lines", required: true, help: urlHelp },
    { name: "topics", label: "Routes", input: "lines", help: `${ROUTE_SYNTAX} ${directions}Example: sensors/# out 1` },
    ...own,
    ...(isShared ? [POOL_SIZE] : []),
    { name: "keep_qos0", label: "Store QoS 0 messages and deliver them like QoS 1", input: "checkbox", fallback: true },
    { name: "enabled", label: "Enabled", input: "checkbox", fallback: true },
  ];
  const isAdvanced = (key: Key) => common.every(({ name }) => name !== key.name);
  const groups = Object.entries(advanced).map(([heading, keys]) => ({ heading, keys: keys.filter(isAdvanced) }));
  return { common, advanced: groups.filter(({ keys }) => keys.length > 0) };
}
