// The cells that all lists of connectors share.
import { Anchor, Text } from "@mantine/core";
import type { ReactNode } from "react";
import { href } from "../../app/route";
import { formatAge, formatCount } from "../../ui/format";
import { Detail, Status } from "../../ui/values";
import type { Connector } from "./types";

/** The state and counters of a connector, or of a shared one in one of its tenants. */
type Activity = Omit<Connector, "name" | "type" | "owner" | "settings" | "revision" | "client_id"> & {
  failing_tenants?: number | null;
};

const STATES = {
  connected: <Status color="green">Connected</Status>,
  connecting: <Status color="blue">Connecting</Status>,
  retrying: <Status color="red">Retrying</Status>,
  standby: <Status color="yellow">Standby</Status>,
  disabled: <Status color="gray">Disabled</Status>,
};

const REJECTIONS = {
  target: "Target rejects all",
  expression: "Expression fails",
  unsendable: "Cannot send messages",
  other: "Messages dropped",
};

/** Green means delivering or idle. A connector can be connected and still deliver nothing. */
export function statusOf(activity: Activity): ReactNode {
  const { state, stalled_since, waiting, delivered, received, dead_lettered, dead_letters, dropped } = activity;
  if (stalled_since) return <Status color="red">Stalled</Status>;
  if (state !== "connected") return STATES[state];
  if (activity.rejecting) return <Status color="red">{REJECTIONS[activity.rejection_cause ?? "other"]}</Status>;
  if (activity.failing_tenants) return <Status color="yellow">Tenants failing</Status>;
  if (waiting) return <Status color="yellow">Topics failing</Status>;
  // The drops of a connector that receives messages may be inbound.
  const hasFailures = dead_lettered || dead_letters || (dropped && !received);
  if (hasFailures && !delivered) return <Status color="yellow">None delivered</Status>;
  return STATES.connected;
}

export const ACTIVITY_COLUMNS: Record<string, (activity: Activity) => ReactNode> = {
  State: (activity) => (
    <>
      {statusOf(activity)}
      {activity.stalled_since && (
        <Detail>
          for {formatAge(activity.stalled_since)}, {activity.state}
        </Detail>
      )}
      {activity.node && <Detail>on {activity.node}</Detail>}
    </>
  ),
  Backlog: ({ backlog, waiting, oldest }) => (
    <>
      {backlog == null ? "–" : formatCount(backlog)}
      {!!waiting && <Detail>{formatCount(waiting)} waiting</Detail>}
      {oldest && <Detail>oldest {formatAge(oldest)}</Detail>}
    </>
  ),
  Delivered: ({ delivered, filtered, duplicates }) => (
    <>
      {formatCount(delivered)}
      {!!filtered && <Detail>{formatCount(filtered)} filtered</Detail>}
      {!!duplicates && (
        <Detail>
          {formatCount(duplicates)} {duplicates === 1 ? "duplicate" : "duplicates"}
        </Detail>
      )}
    </>
  ),
  Dropped: ({ dropped }) => formatCount(dropped),
};

export function lastErrorOf({ last_error, last_error_at }: Activity): ReactNode {
  if (!last_error) return "–";
  return (
    <div className="last-error">
      <Text size="xs" lineClamp={3} title={last_error}>
        {last_error}
      </Text>
      {last_error_at && <Detail>{formatAge(last_error_at)} ago</Detail>}
    </div>
  );
}

export const DeadLettersLink = ({ tenant, name, count = 0 }: { tenant: string; name: string; count?: number }) => (
  <Anchor
    inherit
    href={href("connectors", { tenant, "dead-letters": name })}
    aria-label={`View dead letters of ${name}: ${formatCount(count)} stored`}
  >
    {formatCount(count)} stored
  </Anchor>
);
