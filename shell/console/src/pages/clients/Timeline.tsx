import type { Schemas } from "../../api/client";
import { DataTable } from "../../ui/DataTable";
import { formatCount } from "../../ui/format";
import { Note } from "../../ui/Page";
import { Literal, Time } from "../../ui/values";
import { EventBadge, EventDetail, type DeviceEvent } from "./events";

function asEvent({ last, count, reason, role, topic }: Schemas["DropEntry"]): DeviceEvent {
  return { at: last, event: "dropped", count, detail: `${reason}${topic ? ` on ${topic}` : ""}, as ${role}` };
}

/** A device's events and dropped messages, newest first. */
export function Timeline({ device }: { device: Schemas["DeviceView"] }) {
  return (
    <>
      <DataTable
        label="Events"
        empty="No events since startup."
        items={[...device.events, ...device.drops.map(asEvent)].sort((a, b) => b.at - a.at)}
        columns={{
          Time: (event) => <Time ms={event.at} />,
          Event: (event) => <EventBadge event={event} />,
          Detail: (event) => <EventDetail event={event} />,
          Count: (event) => formatCount(event.count),
          User: (event) => <Literal>{event.user}</Literal>,
          Address: (event) => (
            <>
              <Literal>{event.address}</Literal>
              {event.node && ` via ${event.node}`}
            </>
          ),
        }}
      />
      <Note>Each node keeps the last 20 connects, disconnects and refusals of a device until it restarts.</Note>
    </>
  );
}
