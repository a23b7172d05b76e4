import { Group } from "@mantine/core";
import { useState } from "react";
import { api } from "../../api/client";
import { useScope } from "../../app/scope";
import { Dialog, RowButton } from "../../ui/dialog";
import { SearchField } from "../../ui/fields";
import { formatCount } from "../../ui/format";
import { Page } from "../../ui/Page";
import { PagedTable } from "../../ui/PagedTable";
import { RefreshButton } from "../../ui/RefreshButton";
import { TabSet } from "../../ui/TabSet";
import { Literal, Status } from "../../ui/values";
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

function SharedGroups() {
  const { tenant } = useScope();
  return (
    <PagedTable
      onDemand
      label="Shared groups"
      empty="No shared groups. A client joins one by subscribing to $share/NAME/FILTER."
      inputs={[tenant]}
      load={(query) => api.GET("/tenants/{tenant}/groups", { params: { path: { tenant }, query } })}
      columns={{
        Group: (group) => <Literal>{group.name}</Literal>,
        "Topic filter": (group) => <Literal>{group.filter}</Literal>,
        "Connected members": ({ connected, members }) => (
          <Status color={connected ? "green" : "yellow"}>
            {formatCount(connected)} of {formatCount(members)}
          </Status>
        ),
        "In flight": (group) => formatCount(group.inflight),
        Lag: (group) => (group.lag == null ? "Unknown" : formatCount(group.lag)),
      }}
      actions={({ name, filter }) => (
        <RowButton label="Members" needs="viewer">
          <Dialog title={`Members of ${name}`}>
            <SubscriberTable filter={`$share/${name}/${filter}`} />
          </Dialog>
        </RowButton>
      )}
    />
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
      <TabSet tabs={{ "By topic": <ByTopic />, "Shared groups": <SharedGroups /> }} />
    </Page>
  );
}
