import { Group } from "@mantine/core";
import { useSetState } from "@mantine/hooks";
import { useRoute } from "../../app/route";
import { useScope } from "../../app/scope";
import { DialogButton } from "../../ui/dialog";
import { Choice, SearchField } from "../../ui/fields";
import { formatCount } from "../../ui/format";
import { Page } from "../../ui/Page";
import { PagedTable } from "../../ui/PagedTable";
import { RefreshButton } from "../../ui/RefreshButton";
import { ConnectionState, Literal, Time } from "../../ui/values";
import { ClientDetail } from "./ClientDetail";
import { ClientLink } from "./ClientLink";
import { ExportForm } from "./ExportForm";
import { searchClients, type Filters } from "./search";

/** The options of each menu, by label. */
const MENUS: Record<string, Record<string, Filters>> = {
  State: { "Any state": { connected: undefined }, Connected: { connected: true }, Offline: { connected: false } },
  Type: {
    "Any type": { client_type: undefined },
    Devices: { client_type: "device" },
    Applications: { client_type: "application" },
  },
  Backlog: {
    "Any backlog": { min_backlog: undefined },
    "With backlog": { min_backlog: 1 },
    "Backlog ≥ 100": { min_backlog: 100 },
  },
  Drops: { "Any drops": { min_drops: undefined }, "With drops": { min_drops: 1 } },
  Order: {
    "By client ID": { sort: "client" },
    "Largest backlog": { sort: "backlog" },
    "Most drops": { sort: "drops" },
    "Most filters": { sort: "subscriptions" },
    "Newest first": { sort: "since" },
  },
};

export function Clients() {
  const client = useRoute().params.get("client");
  return client ? <ClientDetail client={client} /> : <ClientList />;
}

function ClientList() {
  const { tenant } = useScope();
  const [filters, update] = useSetState<Filters>({});
  const actions = (
    <>
      <DialogButton label="Export CSV" variant="default" needs="viewer">
        {/* The other orders change between pages, which would skip or repeat clients. */}
        <ExportForm load={searchClients(tenant, { ...filters, sort: "client" })} />
      </DialogButton>
      <RefreshButton />
    </>
  );
  return (
    <Page title="Clients" summary={`Connected clients and offline sessions of tenant ${tenant}.`} actions={actions}>
      <Group gap="xs">
        <SearchField label="Client ID, user or address" onSearch={(search) => update({ search })} />
        {Object.entries(MENUS).map(([label, options]) => (
          <Choice key={label} label={label} options={options} onChoose={update} />
        ))}
      </Group>
      <PagedTable
        onDemand
        label="Clients"
        empty="No clients found. If one cannot connect, the Why page shows the reason."
        inputs={[tenant, filters]}
        load={searchClients(tenant, filters)}
        columns={{
          "Client ID": (session) => <ClientLink client={session.client} />,
          State: (session) => <ConnectionState connected={session.connected} />,
          User: (session) => <Literal>{session.user}</Literal>,
          Type: (session) => session.client_type,
          Address: (session) => <Literal>{session.connection?.address}</Literal>,
          Filters: (session) => formatCount(session.subscriptions),
          Backlog: (session) => formatCount(session.backlog),
          Drops: (session) => formatCount(session.dropped),
          Since: (session) => <Time ms={session.connection?.since ?? session.away_since} />,
        }}
      />
    </Page>
  );
}
