import { Group } from "@mantine/core";
import { api } from "../../api/client";
import { replaceParams, useRoute } from "../../app/route";
import { useScope } from "../../app/scope";
import { SearchField } from "../../ui/fields";
import { formatBytes } from "../../ui/format";
import { Note, Page } from "../../ui/Page";
import { PagedTable } from "../../ui/PagedTable";
import { RefreshButton } from "../../ui/RefreshButton";
import { PageTabs } from "../../ui/tabs";
import { Literal, Time } from "../../ui/values";
import { MessageActions } from "./MessageActions";
import { RecentMessages } from "./RecentMessages";
import { RetainedValue } from "./RetainedValue";
import { TopicTree } from "./TopicTree";

function RetainedMessages({ filter }: { filter: string }) {
  const { tenant } = useScope();
  return (
    <PagedTable
      onDemand
      label="Retained topics"
      empty="No retained messages found."
      inputs={[tenant, filter]}
      load={(page) =>
        api.GET("/tenants/{tenant}/retained", { params: { path: { tenant }, query: { ...page, filter } } })
      }
      rowKey={(message) => message.topic}
      columns={{
        Topic: (message) => <Literal>{message.topic}</Literal>,
        Value: ({ topic, size }) => <RetainedValue topic={topic} size={size} />,
        Size: (message) => formatBytes(message.size),
        QoS: (message) => message.qos,
        Expires: (message) => <Time ms={message.expires} absent="Never" />,
      }}
      actions={({ topic, size }) => <MessageActions topic={topic} size={size} />}
    />
  );
}

export function Topics() {
  const { tenant } = useScope();
  const { params } = useRoute();
  const filter = params.get("topic");
  return (
    <Page
      title="Topics"
      summary={`The live and retained topics of tenant ${tenant}. Enter any topic or filter to see and plot its recent messages.`}
      actions={<RefreshButton />}
    >
      <Group>
        <SearchField
          label="Topic or filter, such as site/#"
          initial={filter}
          onSearch={(topic) => replaceParams({ topic })}
        />
      </Group>
      {filter ? (
        <PageTabs
          tabs={{
            "Recent messages": <RecentMessages filter={filter} />,
            "Retained messages": <RetainedMessages filter={filter} />,
          }}
        />
      ) : (
        <>
          <TopicTree />
          <Note>
            The values are retained messages; Refresh reads them again. Live topics come from samples, so a topic that a
            fast publisher rarely uses may be missing.
          </Note>
        </>
      )}
    </Page>
  );
}
