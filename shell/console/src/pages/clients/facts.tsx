// The figures on a device's page.
import type { Schemas } from "../../api/client";
import { formatBytes, formatCount, yesNo } from "../../ui/format";
import { PageLink } from "../../ui/PageLink";
import { ConnectionState, Facts, Status, Time } from "../../ui/values";

export function SessionFacts({ session }: { session: Schemas["SessionView"] }) {
  const { connection } = session;
  return (
    <Facts
      facts={{
        State: <ConnectionState connected={session.connected} />,
        Since: <Time ms={connection?.since ?? session.away_since} />,
        "Last disconnect": session.last_disconnect,
        User: session.user ?? "Anonymous",
        Type: session.client_type,
        Edge: session.node,
        Address: connection?.address,
        "MQTT version": connection?.version,
        "Keep alive": connection && (connection.keep_alive ? `${connection.keep_alive} s` : "Off"),
        "Credentials expire": connection && <Time ms={connection.expires} absent="Never" />,
        Persistent: yesNo(session.persistent),
        "Session expiry": session.expiry == null ? "Never" : `${formatCount(session.expiry)} s`,
        Will: yesNo(session.will),
        Connects: formatCount(session.connects),
        Queued: `${formatCount(session.queued)} (${formatBytes(session.queued_bytes)})`,
        "Queued in the log": session.lag,
        "In flight": `${session.inflight} of ${session.inflight_max}`,
        "Socket buffer": connection && formatBytes(connection.out_bytes),
      }}
    />
  );
}

export function TrafficFacts({ traffic }: { traffic: Schemas["ClientTraffic"] }) {
  return (
    <Facts
      facts={{
        "Messages from the client": formatCount(traffic.messages_in),
        "Bytes from the client": formatBytes(traffic.bytes_in),
        "Messages to the client": formatCount(traffic.messages_out),
        "Bytes to the client": formatBytes(traffic.bytes_out),
        "Messages in the last minute": `${formatCount(traffic.recent_messages)} (${formatBytes(traffic.recent_bytes)})`,
      }}
    />
  );
}

export function AccessFacts({ device: { certificate, ban } }: { device: Schemas["DeviceView"] }) {
  if (!certificate && !ban) return null;
  return (
    <Facts
      facts={{
        ...(ban && {
          Access: (
            <>
              <Status color="red">{ban.is_revocation ? "Revoked" : "Banned"}</Status>{" "}
              <PageLink page="bans">See bans</PageLink>
            </>
          ),
          Reason: ban.reason || "–",
          "Ban expires": <Time ms={ban.until} absent="Never" />,
        }),
        ...(certificate && {
          Certificate: certificate.subject,
          "Certificate expires": <Time ms={certificate.expires} />,
        }),
      }}
    />
  );
}
