import { Alert } from "@mantine/core";
import { CircleAlert, Unplug } from "lucide-react";
import type { Schemas } from "../../api/client";
import { formatCount } from "../../ui/format";
import { Time } from "../../ui/values";
import { EventDetail } from "./events";

/** Explains the disconnect causes whose names do not. */
const EXPLANATIONS: [RegExp, string][] = [
  [/^connection lost/, "The connection closed without a DISCONNECT packet. Check the device's power and network."],
  [/\(0x8d\)$/, "The device sent nothing for 1.5 times its keep alive interval."],
  [/\(0x8e\)$/, "Another connection used the same client ID."],
];

/** Says why a device is not connected. */
export function Diagnosis({ device: { session, events } }: { device: Schemas["DeviceView"] }) {
  if (session?.connected) return null;
  const [latest] = events;
  const disconnect = latest?.event === "disconnected" ? latest : undefined;
  const cause = disconnect?.detail ?? session?.last_disconnect;
  const since = disconnect?.at ?? session?.away_since;
  if (latest?.event === "refused") {
    return (
      <Alert role="note" color="red" icon={<CircleAlert size={18} />} title="The last login was refused">
        <EventDetail event={latest} />
        Attempts: {formatCount(latest.count)}, the last at <Time ms={latest.at} />.
      </Alert>
    );
  }
  const isKnown = Boolean(session ?? latest);
  return (
    <Alert
      role="note"
      color="yellow"
      icon={<Unplug size={18} />}
      title={cause ? `Offline: ${cause}` : isKnown ? "Offline" : "No record of this client ID"}
    >
      {since ? (
        <>
          Disconnected at <Time ms={since} />.{" "}
        </>
      ) : null}
      {EXPLANATIONS.find(([pattern]) => pattern.test(cause ?? ""))?.[1]} {!session && "This client has no session."}{" "}
      {!isKnown && "Check the ID and the tenant. Events are lost when a node restarts."}
    </Alert>
  );
}
