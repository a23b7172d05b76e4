import { Group } from "@mantine/core";
import { replaceParams, useRoute } from "../../app/route";
import { useScope } from "../../app/scope";
import { SearchField } from "../../ui/fields";
import { Note, Page } from "../../ui/Page";
import { RefreshButton } from "../../ui/RefreshButton";
import { SubscriberTable } from "./SubscriberTable";

function ByTopic() {
  const { params } = useRoute();
  const topic = params.get("topic") ?? undefined;
  const search = params.get("search") ?? undefined;
  return (
    <>
      <Group gap="xs">
        <SearchField label="Receivers of this topic" initial={topic} onSearch={(topic) => replaceParams({ topic })} />
        <SearchField
          label="Text in filter or client ID"
          initial={search}
          onSearch={(search) => replaceParams({ search })}
        />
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
