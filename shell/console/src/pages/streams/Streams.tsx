import { api, ifMatch } from "../../api/client";
import { useScope } from "../../app/scope";
import { ConfirmButton, DialogButton, RowButton } from "../../ui/dialog";
import { formatBytes, formatCount } from "../../ui/format";
import { Page } from "../../ui/Page";
import { PagedTable } from "../../ui/PagedTable";
import { Detail, Literal, lockOf, Time } from "../../ui/values";
import { TopicLink } from "../topics/TopicLink";
import { settingOf, type Declaration } from "./declaration";
import { StreamForm } from "./StreamForm";

function Changes({ stream }: { stream: Declaration }) {
  const params = { path: { tenant: useScope().tenant, name: stream.name } };
  return (
    <>
      <RowButton label="Edit">
        <StreamForm stream={stream} />
      </RowButton>
      <ConfirmButton
        verb="Delete"
        subject={stream.name}
        submit={() => api.DELETE("/tenants/{tenant}/streams/{name}", { params, headers: ifMatch(stream) })}
      >
        Its history is permanently deleted too.
      </ConfirmButton>
    </>
  );
}

export function Streams() {
  const { tenant } = useScope();
  return (
    <Page
      title="Streams"
      summary="A stream keeps the messages of a topic filter, so that you can read, plot or deliver them again."
      actions={
        <DialogButton label="New stream">
          <StreamForm />
        </DialogButton>
      }
    >
      <PagedTable
        label="Streams"
        empty="This tenant has no streams."
        inputs={[tenant]}
        load={(query) => api.GET("/tenants/{tenant}/streams", { params: { path: { tenant }, query } })}
        rowKey={(stream) => stream.name}
        columns={{
          Name: (stream) => <Literal>{stream.name}</Literal>,
          "Topic filter": (stream) => <TopicLink topic={settingOf(stream, "filter")} />,
          Messages: ({ messages }) => (messages == null ? "Unknown" : formatCount(messages)),
          Size: (stream) => (
            <>
              {stream.bytes == null ? "Unknown" : formatBytes(stream.bytes)}
              <Detail>of {settingOf(stream, "max_size")}</Detail>
            </>
          ),
          "Kept for": (stream) => (
            <>
              {settingOf(stream, "keep")}
              {stream.settings.keep_qos0 === false && <Detail>without QoS 0</Detail>}
            </>
          ),
          "History begins": ({ since }) => <Time ms={since} />,
        }}
        actions={(stream) => lockOf(stream.owner) ?? <Changes stream={stream} />}
      />
    </Page>
  );
}
