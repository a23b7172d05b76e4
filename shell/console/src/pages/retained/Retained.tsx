import { useQuery } from "@tanstack/react-query";
import { useState } from "react";
import { api, bodyOf } from "../../api/client";
import { useScope } from "../../app/scope";
import { ErrorAlert } from "../../ui/alerts";
import { ConfirmButton, Dialog, RowButton } from "../../ui/dialog";
import { SearchField } from "../../ui/fields";
import { formatBytes } from "../../ui/format";
import { Loading, Page } from "../../ui/Page";
import { PagedTable } from "../../ui/PagedTable";
import { Literal, Time } from "../../ui/values";
import { Payload } from "./Payload";

function Message({ topic }: { topic: string }) {
  const params = { path: { tenant: useScope().tenant }, query: { topic } };
  const { data, error, isPending } = useQuery({
    queryKey: ["retained", params],
    queryFn: () => bodyOf(api.GET("/tenants/{tenant}/retained/message", { params })),
    refetchInterval: false,
    gcTime: 0,
  });
  return (
    <Dialog title={topic}>
      <ErrorAlert error={error} />
      {isPending && <Loading />}
      {data && <Payload base64={data.payload} />}
    </Dialog>
  );
}

export function Retained() {
  const { tenant } = useScope();
  const [filter, setFilter] = useState<string>();
  const path = { tenant };
  return (
    <Page title="Retained" summary={`The retained message of each topic in tenant ${tenant}.`}>
      <SearchField label="Topic filter, such as site/#" onSearch={setFilter} />
      <PagedTable
        label="Retained topics"
        empty="No retained messages found."
        inputs={[tenant, filter]}
        load={(page) => api.GET("/tenants/{tenant}/retained", { params: { path, query: { ...page, filter } } })}
        rowKey={(message) => message.topic}
        columns={{
          Topic: (message) => <Literal>{message.topic}</Literal>,
          Size: (message) => formatBytes(message.size),
          QoS: (message) => message.qos,
          Expires: (message) => <Time ms={message.expires} absent="Never" />,
        }}
        actions={({ topic }) => (
          <>
            <RowButton label="View">
              <Message topic={topic} />
            </RowButton>
            <ConfirmButton
              verb="Delete"
              subject={topic}
              submit={() => api.DELETE("/tenants/{tenant}/retained/message", { params: { path, query: { topic } } })}
            >
              New subscribers will no longer receive this message.
            </ConfirmButton>
          </>
        )}
      />
    </Page>
  );
}
