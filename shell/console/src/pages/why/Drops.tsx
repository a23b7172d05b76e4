import { Group } from "@mantine/core";
import { useQuery } from "@tanstack/react-query";
import { api, bodyOf } from "../../api/client";
import { replaceParams, useRoute } from "../../app/route";
import { useScope } from "../../app/scope";
import { SearchField } from "../../ui/fields";
import { formatCount } from "../../ui/format";
import { NativeSelect } from "../../ui/inputs";
import { Note } from "../../ui/Page";
import { PagedTable } from "../../ui/PagedTable";
import { chosen, UrlChoice, type Menu } from "../../ui/UrlChoice";
import { Literal, Status, Time } from "../../ui/values";
import { ClientLink } from "../clients/ClientLink";

interface Filters {
  client?: string;
  topic?: string;
  reason?: string;
  order?: "newest" | "biggest";
}

const ORDERS: Menu<"newest" | "biggest"> = {
  label: "Order",
  param: "order",
  options: [
    { value: "newest", label: "Newest first" },
    { value: "biggest", label: "Biggest first" },
  ],
};

export function DropTable(filters: Filters) {
  const { tenant } = useScope();
  return (
    <PagedTable
      label="Dropped messages"
      empty="No dropped messages found since startup."
      inputs={[tenant, filters]}
      load={(page) =>
        api.GET("/tenants/{tenant}/drops", { params: { path: { tenant }, query: { ...page, ...filters } } })
      }
      columns={{
        Reason: (drop) => <Status color="yellow">{drop.reason}</Status>,
        "Client or group": (drop) =>
          drop.role === "group" ? <Literal>{drop.client}</Literal> : <ClientLink client={drop.client} />,
        Role: (drop) => drop.role,
        Topic: (drop) => <Literal>{drop.topic}</Literal>,
        QoS: (drop) => drop.qos ?? "–",
        Count: (drop) => formatCount(drop.count),
        Last: (drop) => <Time ms={drop.last} />,
      }}
    />
  );
}

export function Drops() {
  const { tenant } = useScope();
  const { params } = useRoute();
  const filters: Filters = {
    // The parameter `client` stands for a device's page.
    client: params.get("client_id") ?? undefined,
    topic: params.get("topic") ?? undefined,
    reason: params.get("reason") ?? undefined,
    order: chosen(ORDERS, params).value,
  };
  const { data } = useQuery({
    queryKey: ["drop-totals", tenant],
    queryFn: () => bodyOf(api.GET("/tenants/{tenant}/drops", { params: { path: { tenant }, query: { limit: 1 } } })),
  });
  const reasons = Object.entries({ ...(filters.reason && { [filters.reason]: 0 }), ...data?.totals }).map(
    ([value, count]) => ({
      value,
      label: `${value} (${formatCount(count)})`,
    }),
  );
  return (
    <>
      <Group gap="xs">
        <SearchField
          label="Exact client ID"
          initial={filters.client}
          onSearch={(client_id) => replaceParams({ client_id })}
        />
        <SearchField label="Topic filter" initial={filters.topic} onSearch={(topic) => replaceParams({ topic })} />
        <NativeSelect
          aria-label="Reason"
          data={[{ value: "", label: "Any reason" }, ...reasons]}
          value={filters.reason ?? ""}
          onChange={(event) => replaceParams({ reason: event.target.value })}
        />
        <UrlChoice menu={ORDERS} params={params} />
      </Group>
      <DropTable {...filters} />
      <Note>The totals in the reason menu are exact. Rows are sampled when drops are frequent.</Note>
    </>
  );
}
