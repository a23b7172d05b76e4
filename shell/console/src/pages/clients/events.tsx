// Displays of a device's connects, disconnects and refusals.
import type { ReactNode } from "react";
import type { Schemas } from "../../api/client";
import { Status } from "../../ui/values";
import { parseReasons, RefusalReasons } from "../why/RefusalReasons";

export type DeviceEvent = Schemas["DeviceEvent"];

const BADGES: Record<string, ReactNode> = {
  connected: <Status color="green">Connected</Status>,
  disconnected: <Status color="gray">Disconnected</Status>,
  refused: <Status color="red">Refused</Status>,
  dropped: <Status color="yellow">Dropped</Status>,
};

export const EventBadge = ({ event }: { event: DeviceEvent }): ReactNode => BADGES[event.event] ?? event.event;

export function EventDetail({ event, tenant }: { event: DeviceEvent; tenant?: string }): ReactNode {
  if (event.event !== "refused") return <span className="wrap">{event.detail}</span>;
  return <RefusalReasons reasons={parseReasons(event.detail)} user={event.user} tenant={tenant} />;
}
