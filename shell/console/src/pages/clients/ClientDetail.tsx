import { Anchor } from "@mantine/core";
import { useQuery } from "@tanstack/react-query";
import { api, bodyOf } from "../../api/client";
import { href } from "../../app/route";
import { useScope } from "../../app/scope";
import { ErrorAlert, MissingEdges } from "../../ui/alerts";
import { DialogButton, FormDialog } from "../../ui/dialog";
import { Loading, Page } from "../../ui/Page";
import { PagedTable } from "../../ui/PagedTable";
import { PageTabs } from "../../ui/tabs";
import { BanForm } from "../bans/BanForm";
import { EraseForm } from "../erasures/EraseForm";
import { SUBSCRIPTION_COLUMNS } from "../subscriptions/SubscriberTable";
import { DropTable } from "../why/Drops";
import { Diagnosis } from "./Diagnosis";
import { AccessFacts, SessionFacts, TrafficFacts } from "./facts";
import { Findings } from "./Findings";
import { isInternal } from "./internal";
import { PublishedTopics } from "./PublishedTopics";
import { Queue } from "./Queue";
import { RevokeForm } from "./RevokeForm";
import { Timeline } from "./Timeline";
import { Trace } from "./Trace";

export function ClientDetail({ client }: { client: string }) {
  const { tenant } = useScope();
  const params = { path: { tenant, client } };
  const {
    data: device,
    error,
    isFetched,
  } = useQuery({
    queryKey: ["device", params],
    queryFn: () => bodyOf(api.GET("/tenants/{tenant}/devices/{client}", { params })),
  });
  const session = device?.session;
  const internal = isInternal(client);
  const list = internal ? "connectors" : "clients";
  const actions = !internal && (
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
      <DialogButton
        label="Ban"
        needs="operator"
        color="red"
        variant="light"
        unavailable={Boolean(device?.ban) && "This client is already banned."}
      >
        <BanForm client={client} />
      </DialogButton>
      <DialogButton label="Revoke" needs="operator" color="red" variant="light">
        <RevokeForm tenant={tenant} client={client} />
      </DialogButton>
      <DialogButton label="Erase" color="red" variant="light">
        <EraseForm tenant={tenant} client={client} />
      </DialogButton>
    </>
  );
  return (
    <Page
      title={client}
      summary={
        <Anchor inherit href={href(list, { tenant })}>
          ← All {list}
        </Anchor>
      }
      actions={actions}
    >
      <ErrorAlert error={error} />
      <MissingEdges edges={device?.missing} />
      {!isFetched && <Loading />}
      {device && !internal && <Findings device={device} />}
      {device && !internal && <Diagnosis device={device} />}
      {device && <AccessFacts device={device} />}
      {session && <SessionFacts session={session} />}
      {device && <TrafficFacts traffic={device.traffic} />}
      {device && (
        <PageTabs
          tabs={{
            Events: <Timeline device={device} />,
            "Published topics": <PublishedTopics device={device} />,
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
