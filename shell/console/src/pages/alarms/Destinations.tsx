import { useQuery } from "@tanstack/react-query";
import { api } from "../../api/client";
import { loadPage } from "../../api/paging";
import { useScope } from "../../app/scope";
import { DataTable } from "../../ui/DataTable";
import { RowButton } from "../../ui/dialog";
import { formatCount } from "../../ui/format";
import { Heading } from "../../ui/Page";
import { PageLink } from "../../ui/PageLink";
import { statusOf } from "../connectors/columns";
import { ConnectionTest } from "../connectors/dialogs";

/** The connectors of the tenant on screen that send alarms. Shows nothing if there are none. */
export function Destinations() {
  const { tenant } = useScope();
  const { data } = useQuery({
    queryKey: ["alarm-connectors", tenant],
    queryFn: () =>
      loadPage((query) => api.GET("/tenants/{tenant}/connectors", { params: { path: { tenant }, query } }), Infinity),
    refetchInterval: 20_000,
  });
  const connectors = data?.items.filter(({ settings }) => String(settings.topics).includes("$SYS-alarms"));
  if (!connectors?.length) return null;
  return (
    <>
      <Heading>Destinations in tenant {tenant}</Heading>
      <DataTable
        label="Destinations"
        empty="No destinations."
        items={connectors}
        rowKey={({ name }) => name}
        columns={{
          Connector: ({ name }) => (
            <PageLink page="connectors" params={{ tenant }}>
              {name}
            </PageLink>
          ),
          State: statusOf,
          Delivered: ({ delivered }) => formatCount(delivered),
        }}
        actions={(connector) => (
          <RowButton label={connector.type === "http" ? "Send a test message" : "Test"} needs="operator">
            <ConnectionTest tenant={tenant} connector={connector} />
          </RowButton>
        )}
      />
    </>
  );
}
