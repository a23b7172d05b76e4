import { Group } from "@mantine/core";
import { api, bodyOf, type Schemas } from "../../api/client";
import type { PageLoader } from "../../api/paging";
import { useScope } from "../../app/scope";
import { Dialog, DialogButton, FormDialog } from "../../ui/dialog";
import { formatBytes, formatCount } from "../../ui/format";
import { OriginCell } from "../../ui/Origin";
import { Note } from "../../ui/Page";
import { PagedTable } from "../../ui/PagedTable";
import { fromBase64, PayloadButton, PayloadPreview } from "../../ui/Payload";
import { RefreshButton } from "../../ui/RefreshButton";
import { Literal, Status, Time } from "../../ui/values";
import { isInternal } from "./internal";

/** The oldest messages of a session or group. */
export function QueueTable({
  inputs,
  load,
}: {
  inputs: unknown[];
  load: PageLoader<Schemas["Page_QueuedMessage"]["items"][number]>;
}) {
  return (
    <PagedTable
      onDemand
      label="Queued messages"
      empty="The queue is empty."
      inputs={inputs}
      load={load}
      columns={{
        Topic: (message) => <Literal>{message.topic}</Literal>,
        Payload: (message) => <PayloadPreview bytes={fromBase64(message.payload)} />,
        "Published by": ({ origin }) => <OriginCell origin={origin} />,
        State: ({ inflight }) => (
          <Status color={inflight ? "blue" : "gray"}>{inflight ? "In flight" : "Waiting"}</Status>
        ),
        QoS: (message) => message.qos,
        Size: (message) => formatBytes(message.size),
        Expires: (message) => <Time ms={message.expires} absent="Never" />,
      }}
      actions={({ topic, payload, size, origin }) => (
        <PayloadButton topic={topic} bytes={fromBase64(payload)} size={size} origin={origin} />
      )}
    />
  );
}

export function PurgeResult({ title, result }: { title: string; result: Schemas["Purged"] }) {
  const { purged, inflight = 0 } = result;
  return (
    <Dialog title={title}>
      Messages dropped: {formatCount(purged)}
      {inflight > 0 && `. Messages in flight that may still arrive: ${formatCount(inflight)}`}
    </Dialog>
  );
}

export function Queue({ client }: { client: string }) {
  const params = { path: { tenant: useScope().tenant, client } };
  async function purge() {
    const result = await bodyOf(api.DELETE("/tenants/{tenant}/sessions/{client}/queue", { params }));
    return <PurgeResult title="Queue purged" result={result} />;
  }
  return (
    <>
      <Group gap="xs">
        <RefreshButton />
        <DialogButton label="Purge" color="red" variant="light" needs={isInternal(client) ? "admin" : "operator"}>
          <FormDialog danger title={`Purge the queue of ${client}?`} verb="Purge" submit={purge}>
            Unacknowledged messages are permanently dropped. Retained messages and those of shared groups stay.
          </FormDialog>
        </DialogButton>
        <Note>Up to 100 of the oldest messages. Viewing does not remove them.</Note>
      </Group>
      <QueueTable inputs={[params]} load={() => api.GET("/tenants/{tenant}/sessions/{client}/queue", { params })} />
    </>
  );
}
