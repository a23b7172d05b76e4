import { Group, Progress } from "@mantine/core";
import { keepPreviousData, useQuery } from "@tanstack/react-query";
import { api, bodyOf, type Schemas } from "../api/client";
import { useRoute } from "../app/route";
import { describeTenants, useTenantFilter } from "../app/scope";
import { ErrorAlert, MissingEdges } from "../ui/alerts";
import { DataTable, type TableProps } from "../ui/DataTable";
import { formatBytes, formatCount } from "../ui/format";
import { Heading, Loading, Note, Page } from "../ui/Page";
import { chosen, UrlChoice, type Menu } from "../ui/UrlChoice";
import { ClientLink } from "./clients/ClientLink";
import { isInternal } from "./clients/internal";
import { TopicLink } from "./topics/TopicLink";

type Measure = Schemas["Measure"];
type Entry = Schemas["BusyClient"] | Schemas["BusyTopic"];

const MEASURES: Menu<Measure> = {
  label: "Rank by",
  param: "by",
  options: [
    { value: "messages", label: "By messages" },
    { value: "bytes", label: "By bytes" },
  ],
};

const MAX_ROWS = 100;
const LIMITS: Menu = {
  label: "Rows",
  param: "limit",
  options: [
    { value: "5", label: "Top 5" },
    { value: "25", label: "Top 25" },
    { value: "100", label: "Top 100" },
  ],
};

/** The columns that both tables share. The ranked figure has a bar, relative to the first row. */
function recentColumns(entries: Entry[], by: Measure, showsTenant: boolean): TableProps<Entry>["columns"] {
  const column = (measure: Measure, format: (value: number) => string) => (entry: Entry) => {
    const value = entry[`recent_${measure}`];
    if (measure !== by) return format(value);
    const highest = entries[0]?.[`recent_${measure}`] || 1;
    return (
      <Group gap="xs" wrap="nowrap">
        <Progress aria-hidden w={90} size="sm" value={(100 * value) / highest} />
        {format(value)}
      </Group>
    );
  };
  return {
    ...(showsTenant && { Tenant: (entry) => entry.tenant }),
    "Messages per minute": column("messages", formatCount),
    "Bytes per minute": column("bytes", formatBytes),
  };
}

export function Busiest() {
  const tenant = useTenantFilter();
  const { params } = useRoute();
  const rows = Number(chosen(LIMITS, params).value);
  // Internal sessions take places in the ranking, so request more than is shown.
  const query = { tenant, by: chosen(MEASURES, params).value, limit: MAX_ROWS };
  const { data, error, isPending } = useQuery({
    queryKey: ["busiest", query],
    queryFn: () => bodyOf(api.GET("/busiest", { params: { query } })),
    placeholderData: keepPreviousData,
    select: (ranking) => ({
      ...ranking,
      clients: ranking.clients.filter(({ client }) => !isInternal(client)).slice(0, rows),
      topics: ranking.topics.slice(0, rows),
    }),
  });
  return (
    <Page
      title="Busiest"
      summary={`The clients and topics of ${describeTenants(tenant)} with the most traffic in about the last minute.`}
      actions={[MEASURES, LIMITS].map((menu) => (
        <UrlChoice key={menu.param} menu={menu} params={params} />
      ))}
    >
      <ErrorAlert error={error} />
      <MissingEdges edges={data?.missing} />
      {isPending && <Loading />}
      {data && (
        <>
          <Heading>Clients</Heading>
          <DataTable
            label="Busiest clients"
            empty="No client had recent traffic."
            items={data.clients}
            rowKey={(entry) => `${entry.tenant}/${entry.client}`}
            columns={{
              "Client ID": (entry) => <ClientLink client={entry.client} tenant={entry.tenant} />,
              ...recentColumns(data.clients, data.by, !tenant),
              "Total from client": (entry) => formatCount(entry.messages_in),
              "Total to client": (entry) => formatCount(entry.messages_out),
            }}
          />
          <Heading>Topics</Heading>
          <DataTable
            label="Busiest topics"
            empty="No topic had recent messages."
            items={data.topics}
            rowKey={(entry) => `${entry.tenant}/${entry.topic}`}
            columns={{
              Topic: (entry) => <TopicLink topic={entry.topic} tenant={entry.tenant} />,
              ...recentColumns(data.topics, data.by, !tenant),
              "Total messages": (entry) => formatCount(entry.messages),
              "Total bytes": (entry) => formatBytes(entry.bytes),
            }}
          />
          <Note>A client's traffic counts both directions. The figures of fast topics are estimated from samples.</Note>
        </>
      )}
    </Page>
  );
}
