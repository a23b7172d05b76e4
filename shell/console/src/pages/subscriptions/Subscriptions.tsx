import { Group } from "@mantine/core";
import { useState } from "react";
import { useScope } from "../../app/scope";
import { SearchField } from "../../ui/fields";
import { Page } from "../../ui/Page";
import { RefreshButton } from "../../ui/RefreshButton";
import { TabSet } from "../../ui/TabSet";
import { GroupTable } from "../groups/GroupTable";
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
      <TabSet tabs={{ "By topic": <ByTopic />, "Shared groups": <GroupTable /> }} />
    </Page>
  );
}
