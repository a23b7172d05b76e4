import { Group } from "@mantine/core";
import { useState } from "react";
import { api } from "../../api/client";
import { useScope } from "../../app/scope";
import { SearchField } from "../../ui/fields";
import { formatBytes } from "../../ui/format";
import { Page } from "../../ui/Page";
import { PagedTable } from "../../ui/PagedTable";
import { RefreshButton } from "../../ui/RefreshButton";
import { Literal, Time } from "../../ui/values";
import { MessageActions } from "./MessageActions";
import { TopicTree } from "./TopicTree";

export function Retained() {
  const { tenant } = useScope();
  const [filter, setFilter] = useState<string>();
  return (
    <Page
      title="Topics"
      summary={`The topics of tenant ${tenant} that have a retained message.`}
      actions={<RefreshButton />}
    >
      <Group>
        <SearchField label="Topic filter, such as site/#" onSearch={setFilter} />
      </Group>
      {filter ? (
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
            Size: (message) => formatBytes(message.size),
            QoS: (message) => message.qos,
            Expires: (message) => <Time ms={message.expires} absent="Never" />,
          }}
          actions={({ topic }) => <MessageActions topic={topic} />}
        />
      ) : (
        <TopicTree />
      )}
    </Page>
  );
}
