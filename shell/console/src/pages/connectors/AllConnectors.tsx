import { Anchor, Box, Group } from "@mantine/core";
import { api, type Schemas } from "../../api/client";
import { href, replaceParams, useRoute } from "../../app/route";
import { describeTenants, useTenantFilter } from "../../app/scope";
import { DialogButton } from "../../ui/dialog";
import { SearchField } from "../../ui/fields";
import { formatCount } from "../../ui/format";
import { Note, Page } from "../../ui/Page";
import { PagedTable } from "../../ui/PagedTable";
import { chosen, UrlChoice, type Menu } from "../../ui/UrlChoice";
import { Detail, Literal } from "../../ui/values";
import { useChosenTenant } from "../plans/PlanLink";
import { ACTIVITY_COLUMNS, lastErrorOf } from "./columns";
import { ConnectorActions } from "./ConnectorActions";
import { ConnectorForm } from "./ConnectorForm";
import { readFilters, STATE_MENU } from "./filters";
import { HoldNotice } from "./HoldNotice";
import { SharedConnector } from "./SharedConnector";
import { typeOf, TYPES } from "./types";

const KIND_MENU: Menu = {
  label: "Kind",
  param: "kind",
  options: [
    { value: "", label: "Shared and own" },
    { value: "shared", label: "Shared" },
    { value: "own", label: "Tenants' own" },
  ],
};

function tenantsOf({ tenant, tenants, failing_tenants, leaving_tenants }: Schemas["ConnectorRow"]) {
  if (tenant) return <Literal>{tenant}</Literal>;
  return (
    <>
      <Box miw="max-content">Shared by {formatCount(tenants ?? 0)}</Box>
      {!!failing_tenants && <Detail>{formatCount(failing_tenants)} failing</Detail>}
      {!!leaving_tenants && <Detail>{formatCount(leaving_tenants)} leaving</Detail>}
    </>
  );
}

function ConnectorList() {
  const { params } = useRoute();
  const tenant = useTenantFilter();
  const chosenTenant = useChosenTenant();
  const kind = chosen(KIND_MENU, params).value;
  const filters = { ...readFilters(params), tenant, shared: kind ? kind === "shared" : undefined };
  return (
    <Page
      title="All connectors"
      summary={`The connectors of ${describeTenants(tenant)}. A shared connector serves many tenants from one definition.`}
      actions={
        <DialogButton label="New shared connector">
          <ConnectorForm tenant={null} />
        </DialogButton>
      }
    >
      <HoldNotice />
      <Group gap="xs">
        <SearchField
          label="Name, tenant, type or host"
          initial={filters.search}
          onSearch={(search) => replaceParams({ search })}
        />
        <UrlChoice menu={KIND_MENU} params={params} />
        <UrlChoice menu={STATE_MENU} params={params} />
      </Group>
      <PagedTable
        label="All connectors"
        empty="No connectors found."
        inputs={[filters]}
        load={(page) => api.GET("/connectors", { params: { query: { ...page, ...filters } } })}
        rowKey={({ tenant, name }) => `${tenant ?? ""}/${name}`}
        columns={{
          Name: (row) => (
            <>
              <Anchor
                inherit
                fw={600}
                href={
                  row.tenant
                    ? href("connectors", { tenant: row.tenant })
                    : href("all-connectors", { ...chosenTenant, shared: row.name })
                }
              >
                {row.name}
              </Anchor>
              <Detail>{TYPES[typeOf(row)].label}</Detail>
            </>
          ),
          Tenant: tenantsOf,
          ...ACTIVITY_COLUMNS,
          "Last error": lastErrorOf,
        }}
        actions={(row) => <ConnectorActions tenant={row.tenant ?? null} connector={row} />}
      />
      <Note>A shared connector shows the sums of its tenants. Select its name to see each of them.</Note>
    </Page>
  );
}

export function AllConnectors() {
  const name = useRoute().params.get("shared");
  return name ? <SharedConnector key={name} name={name} /> : <ConnectorList />;
}
