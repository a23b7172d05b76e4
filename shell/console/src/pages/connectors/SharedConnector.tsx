import { Anchor, Group } from "@mantine/core";
import { useQuery } from "@tanstack/react-query";
import { api, bodyOf, hasCode, type Schemas } from "../../api/client";
import { href, navigate, replaceParams, useRoute } from "../../app/route";
import { ErrorAlert, MissingEdges, Warning } from "../../ui/alerts";
import { SearchField } from "../../ui/fields";
import { formatCount } from "../../ui/format";
import { Loading, Note, Page } from "../../ui/Page";
import { PagedTable } from "../../ui/PagedTable";
import { PageTabs } from "../../ui/tabs";
import { UrlChoice } from "../../ui/UrlChoice";
import { Facts, Status } from "../../ui/values";
import { useChosenTenant } from "../plans/PlanLink";
import { ACTIVITY_COLUMNS, DeadLettersLink, lastErrorOf, statusOf } from "./columns";
import { ConnectorActions } from "./ConnectorActions";
import { settingTabs } from "./dialogs";
import { readFilters, STATE_MENU } from "./filters";
import { typeOf, TYPES } from "./types";

const PHASES = {
  joining: <Status color="blue">Joining</Status>,
  active: null,
  leaving: <Status color="yellow">Leaving</Status>,
  ending: <Status color="gray">Ending</Status>,
};

function Members({ name }: { name: string }) {
  const { params } = useRoute();
  const filters = readFilters(params);
  return (
    <>
      <Group gap="xs">
        <SearchField label="Tenant name" initial={filters.search} onSearch={(search) => replaceParams({ search })} />
        <UrlChoice menu={STATE_MENU} params={params} />
      </Group>
      <PagedTable
        label="Tenants of the connector"
        empty="No tenants found."
        inputs={[name, filters]}
        load={(page) =>
          api.GET("/connectors/{name}/tenants", { params: { path: { name }, query: { ...page, ...filters } } })
        }
        rowKey={({ tenant }) => tenant}
        columns={{
          Tenant: ({ tenant, phase }) => (
            <>
              <Anchor inherit fw={600} href={href("connectors", { tenant })}>
                {tenant}
              </Anchor>{" "}
              {PHASES[phase]}
            </>
          ),
          ...ACTIVITY_COLUMNS,
          "Dead letters": ({ tenant, dead_letters }) => (
            <DeadLettersLink tenant={tenant} name={`@${name}`} count={dead_letters} />
          ),
          "Last error": lastErrorOf,
        }}
      />
      <Note>
        Each tenant has its own backlog, and lists this connector as @{name}; rewind it there. A leaving tenant is no
        longer selected. It stays until its backlog is delivered, and its dead letters are sent again, deleted or
        expired.
      </Note>
    </>
  );
}

function Sums({ connector }: { connector: Schemas["SharedConnectorView"] }) {
  const { backlog, leaving_tenants, last_error } = connector;
  return (
    <Facts
      facts={{
        Type: TYPES[typeOf(connector)].label,
        State: statusOf(connector),
        Tenants: formatCount(connector.tenants),
        "Failing tenants": formatCount(connector.failing_tenants),
        "Leaving tenants": leaving_tenants ? formatCount(leaving_tenants) : null,
        Backlog: backlog == null ? "–" : formatCount(backlog),
        Delivered: formatCount(connector.delivered),
        Dropped: formatCount(connector.dropped),
        "Dead letters stored": formatCount(connector.dead_letters ?? 0),
        "Last error": last_error ? lastErrorOf(connector) : null,
      }}
    />
  );
}

/** The definition of the shared connector `name`, and its state in each tenant. */
export function SharedConnector({ name }: { name: string }) {
  const chosenTenant = useChosenTenant();
  const { data, error, isFetched } = useQuery({
    queryKey: ["shared-connector", name],
    queryFn: () => bodyOf(api.GET("/connectors/{name}", { params: { path: { name } } })),
  });
  const isGone = hasCode(error, "missing");
  const connector = isGone ? undefined : data;
  const showList = () => navigate("all-connectors", chosenTenant);
  return (
    <Page
      title={`Shared connector ${name}`}
      summary={
        <Anchor inherit href={href("all-connectors", chosenTenant)}>
          ← All connectors
        </Anchor>
      }
      actions={connector && <ConnectorActions tenant={null} connector={connector} onDeleted={showList} />}
    >
      {isGone ? <Warning>This shared connector does not exist.</Warning> : <ErrorAlert error={error} />}
      {!isFetched && <Loading />}
      {connector && (
        <>
          <MissingEdges edges={connector.missing} />
          <Sums connector={connector} />
          <PageTabs tabs={{ Tenants: <Members name={name} />, ...settingTabs(null, connector) }} />
        </>
      )}
    </Page>
  );
}
