import { Group } from "@mantine/core";
import { useTenantNames } from "../../api/tenants";
import { replaceParams, useRoute } from "../../app/route";
import { useScope } from "../../app/scope";
import { DialogButton } from "../../ui/dialog";
import { SearchField } from "../../ui/fields";
import { formatCount } from "../../ui/format";
import { Note, Page } from "../../ui/Page";
import { PagedTable } from "../../ui/PagedTable";
import { PageLink } from "../../ui/PageLink";
import { RefreshButton } from "../../ui/RefreshButton";
import { chosen, UrlChoice, type Menu } from "../../ui/UrlChoice";
import { ConnectionState, Literal, Time } from "../../ui/values";
import { AllClients } from "./AllClients";
import { ClientDetail } from "./ClientDetail";
import { ClientLink } from "./ClientLink";
import { DeviceActions } from "./DeviceActions";
import { DeviceTable } from "./DeviceTable";
import { ExportForm } from "./ExportForm";
import { searchClients, type Filters } from "./search";

/** The URL has the same parameters as the API. */
const MENUS: Menu[] = [
  {
    label: "State",
    param: "connected",
    options: [
      { value: "", label: "Any state" },
      { value: "true", label: "Connected" },
      { value: "false", label: "Offline" },
    ],
  },
  {
    label: "Type",
    param: "client_type",
    options: [
      { value: "", label: "Any type" },
      { value: "device", label: "Devices" },
      { value: "application", label: "Applications" },
    ],
  },
  {
    label: "Backlog",
    param: "min_backlog",
    options: [
      { value: "", label: "Any backlog" },
      { value: "1", label: "With backlog" },
      { value: "100", label: "Backlog ≥ 100" },
    ],
  },
  {
    label: "Drops",
    param: "min_drops",
    options: [
      { value: "", label: "Any drops" },
      { value: "1", label: "With drops" },
    ],
  },
  {
    label: "Order",
    param: "sort",
    options: [
      { value: "", label: "By client ID" },
      { value: "backlog", label: "Largest backlog" },
      { value: "drops", label: "Most drops" },
      { value: "subscriptions", label: "Most filters" },
      { value: "since", label: "Newest first" },
    ],
  },
];

function filtersOf(params: URLSearchParams): Filters {
  const choices = MENUS.map((menu) => [menu.param, chosen(menu, params).value || undefined]);
  return { ...Object.fromEntries(choices), search: params.get("search") ?? undefined };
}

export function Clients() {
  const client = useRoute().params.get("client");
  const { tenantChosen } = useScope();
  const hasOtherTenants = (useTenantNames().data?.length ?? 0) > 1;
  if (client) return <ClientDetail client={client} />;
  return hasOtherTenants && !tenantChosen ? <AllClients /> : <ClientList hasOtherTenants={hasOtherTenants} />;
}

function ClientList({ hasOtherTenants }: { hasOtherTenants: boolean }) {
  const { tenant } = useScope();
  const { params } = useRoute();
  const filters = filtersOf(params);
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
        <SearchField
          label="Client ID, user or address"
          initial={filters.search}
          onSearch={(search) => replaceParams({ search })}
        />
        {MENUS.map((menu) => (
          <UrlChoice key={menu.param} menu={menu} params={params} />
        ))}
      </Group>
      <PagedTable
        onDemand
        label="Clients"
        empty={
          filters.search
            ? "No session matches."
            : "No sessions found. Search to find a device that left or was refused."
        }
        inputs={[tenant, filters]}
        load={searchClients(tenant, filters)}
        rowKey={(session) => session.client}
        columns={{
          "Client ID": (session) => <ClientLink client={session.client} />,
          State: (session) => <ConnectionState connected={session.connected} />,
          User: (session) => <Literal>{session.user}</Literal>,
          Type: (session) => session.client_type,
          Address: (session) => <Literal>{session.connection?.address}</Literal>,
          Filters: (session) => formatCount(session.subscriptions),
          Backlog: (session) => formatCount(session.backlog),
          Drops: (session) => formatCount(session.dropped),
          Since: (session) => (
            <span className="wrapping-time">
              <Time ms={session.connection?.since ?? session.away_since} />
            </span>
          ),
        }}
        actions={({ client }) => <DeviceActions tenant={tenant} client={client} />}
      />
      {filters.search && <DeviceTable offlineOnly tenant={tenant} search={filters.search} />}
      {filters.search && hasOtherTenants && (
        <Note>
          <PageLink page="clients" params={{ search: filters.search }}>
            Search all tenants
          </PageLink>
        </Note>
      )}
    </Page>
  );
}
