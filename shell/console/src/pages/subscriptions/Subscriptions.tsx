import { Group } from "@mantine/core";
import { useState } from "react";
import { useScope } from "../../app/scope";
import { SearchField } from "../../ui/fields";
import { Note, Page } from "../../ui/Page";
import { RefreshButton } from "../../ui/RefreshButton";
import { SubscriberTable } from "./SubscriberTable";

function ByTopic() {
  const [topic, setTopic] = useState<string>();
  const [search, setSearch] = useState<string>();
  return (
    <>
      <Group gap="xs">
        <SearchField label="Receivers of this topic" onSearch={setTopic} />
        <SearchField label="Text in filter or client ID" onSearch={setSearch} />
      </Group>
      <SubscriberTable topic={topic} search={search} />
      <Note>Connectors and declared groups also receive messages. They are listed on their own pages.</Note>
    </>
  );
}

export function Subscriptions() {
  const { tenant } = useScope();
  return (
    <Page
      title="Subscriptions"
      summary={`The clients that receive each topic in tenant ${tenant}.`}
      actions={<RefreshButton />}
    >
      <ByTopic />
    </Page>
  );
}
