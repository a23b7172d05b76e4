import { Anchor } from "@mantine/core";
import { useQuery } from "@tanstack/react-query";
import { api, bodyOf, hasCode, type Schemas } from "../../api/client";
import { href } from "../../app/route";
import { useScope } from "../../app/scope";
import { ErrorAlert, Warning } from "../../ui/alerts";
import { DialogButton, FormDialog } from "../../ui/dialog";
import { formatBytes, formatCount, yesNo } from "../../ui/format";
import { Loading, Page } from "../../ui/Page";
import { PagedTable } from "../../ui/PagedTable";
import { TabSet } from "../../ui/TabSet";
import { ConnectionState, Facts, Time } from "../../ui/values";
import { BanForm } from "../bans/BanForm";
import { SUBSCRIPTION_COLUMNS } from "../subscriptions/SubscriberTable";
import { DropTable } from "../why/Drops";
import { Queue } from "./Queue";
import { Trace } from "./Trace";

function SessionFacts({ session }: { session: Schemas["SessionView"] }) {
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

export function ClientDetail({ client }: { client: string }) {
  const { tenant } = useScope();
  const params = { path: { tenant, client } };
  const { data, error, isFetched } = useQuery({
    queryKey: ["session", params],
    queryFn: () => bodyOf(api.GET("/tenants/{tenant}/sessions/{client}", { params })),
  });
  const ended = hasCode(error, "missing");
  const session = ended ? undefined : data;
  const actions = (
    <>
      {session?.connected && (
        <DialogButton label="Disconnect" needs="operator" variant="default">
          <FormDialog
            danger
            title={`Disconnect ${client}?`}
            verb="Disconnect"
            submit={() => api.POST("/tenants/{tenant}/sessions/{client}/disconnect", { params })}
          >
            The broker publishes the client's will. The client can reconnect unless you ban it.
          </FormDialog>
        </DialogButton>
      )}
      {session?.connected === false && (
        <DialogButton label="End session" needs="operator" variant="default">
          <FormDialog
            danger
            title={`End the session of ${client}?`}
            verb="End session"
            submit={() => api.DELETE("/tenants/{tenant}/sessions/{client}", { params })}
          >
            Its subscriptions and queued messages are deleted, and a pending will is published.
          </FormDialog>
        </DialogButton>
      )}
      <DialogButton label="Ban" needs="operator" color="red" variant="light">
        <BanForm client={client} />
      </DialogButton>
    </>
  );
  return (
    <Page
      title={client}
      summary={
        <Anchor inherit href={href("clients", { tenant })}>
          ← All clients
        </Anchor>
      }
      actions={actions}
    >
      {ended ? <Warning>This client has no session.</Warning> : <ErrorAlert error={error} />}
      {!isFetched && <Loading />}
      {session && <SessionFacts session={session} />}
      {isFetched && (
        <TabSet
          tabs={{
            ...(session && {
              Subscriptions: (
                <PagedTable
                  label="Subscriptions"
                  empty="This client has no subscriptions."
                  inputs={[tenant, client]}
                  load={(query) =>
                    api.GET("/tenants/{tenant}/sessions/{client}/subscriptions", { params: { ...params, query } })
                  }
                  columns={SUBSCRIPTION_COLUMNS}
                />
              ),
              Queue: <Queue client={client} />,
            }),
            "Dropped messages": <DropTable client={client} />,
            "Packet trace": <Trace client={client} />,
          }}
        />
      )}
    </Page>
  );
}
