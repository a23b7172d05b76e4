import { Group } from "@mantine/core";
import { useSetState } from "@mantine/hooks";
import { useQuery } from "@tanstack/react-query";
import { api, bodyOf } from "../../api/client";
import { useScope } from "../../app/scope";
import { SearchField } from "../../ui/fields";
import { formatCount } from "../../ui/format";
import { NativeSelect } from "../../ui/inputs";
import { Note } from "../../ui/Page";
import { PagedTable } from "../../ui/PagedTable";
import { Literal, Status, Time } from "../../ui/values";
import { ClientLink } from "../clients/ClientLink";

interface Filters {
  client?: string;
  topic?: string;
  reason?: string;
  order?: "newest" | "biggest";
}

export function DropTable(filters: Filters) {
  const { tenant } = useScope();
  return (
    <PagedTable
      label="Dropped messages"
      empty="No dropped messages found."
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
  const [filters, update] = useSetState<Filters>({});
  const { data } = useQuery({
    queryKey: ["drop-totals", tenant],
    queryFn: () => bodyOf(api.GET("/tenants/{tenant}/drops", { params: { path: { tenant }, query: { limit: 1 } } })),
  });
  const reasons = Object.entries(data?.totals ?? {}).map(([value, count]) => ({
    value,
    label: `${value} (${formatCount(count)})`,
  }));
  return (
    <>
      <Group gap="xs">
        <SearchField label="Exact client ID" onSearch={(client) => update({ client })} />
        <SearchField label="Topic filter" onSearch={(topic) => update({ topic })} />
        <NativeSelect
          aria-label="Reason"
          data={[{ value: "", label: "Any reason" }, ...reasons]}
          onChange={(event) => update({ reason: event.target.value || undefined })}
        />
        <NativeSelect
          aria-label="Order"
          data={[
            { value: "newest", label: "Newest first" },
            { value: "biggest", label: "Biggest first" },
          ]}
          onChange={(event) => update({ order: event.target.value as Filters["order"] })}
        />
      </Group>
      <DropTable {...filters} />
      <Note>The totals in the reason menu are exact. Rows are sampled when drops are frequent.</Note>
    </>
  );
}
