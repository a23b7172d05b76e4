import { Paper, Text } from "@mantine/core";
import { useScope } from "../../app/scope";
import { ErrorAlert, MissingEdges } from "../../ui/alerts";
import { formatBytes, formatCount } from "../../ui/format";
import { Loading, Page } from "../../ui/Page";
import { Chart, type Series } from "./Chart";
import { FirstClient } from "./FirstClient";
import { rateOf, useSamples, type Sample } from "./samples";

const CHARTS: Record<string, Series[]> = {
  "Messages per second": [
    { label: "Received", color: "#5c7cfa", read: rateOf("published") },
    { label: "Delivered", color: "#12b886", read: rateOf("delivered") },
  ],
  Clients: [
    { label: "Connections", color: "#5c7cfa", read: (sample) => sample.connections },
    { label: "Sessions", color: "#12b886", read: (sample) => sample.sessions },
  ],
  "Stored backlog": [{ label: "Messages", color: "#f08c00", read: (sample) => sample.log_messages }],
  "Drops per second": [{ label: "Dropped", color: "#fa5252", read: rateOf("dropped") }],
};

function Totals({ sample }: { sample: Sample }) {
  const totals = {
    Connections: formatCount(sample.connections),
    Subscriptions: formatCount(sample.subscriptions),
    "Retained topics": formatCount(sample.retained_messages),
    "Backlog size": formatBytes(sample.log_bytes),
    "Total received": formatCount(sample.published),
    "Total dropped": formatCount(sample.dropped),
  };
  return (
    <dl className="tiles">
      {Object.entries(totals).map(([label, value]) => (
        <Paper key={label} withBorder p="md">
          <Text component="dt" size="xs" c="dimmed">
            {label}
          </Text>
          <Text component="dd" className="wrap" fz={24} fw={600}>
            {value}
          </Text>
        </Paper>
      ))}
    </dl>
  );
}

export function Overview() {
  const { tenant } = useScope();
  const { data: samples = [], error, isPending } = useSamples(tenant);
  const latest = samples.at(-1);
  return (
    <Page title="Overview" summary={`Live traffic of tenant ${tenant}. Totals are counted since startup.`}>
      <ErrorAlert error={error} />
      {isPending && <Loading />}
      {latest && (
        <>
          <MissingEdges edges={latest.missing} />
          {latest.connections <= 1 && latest.published === 0 && <FirstClient />}
          <Totals sample={latest} />
          <div className="columns">
            {Object.entries(CHARTS).map(([title, series]) => (
              <Chart key={title} title={title} series={series} samples={samples} />
            ))}
          </div>
        </>
      )}
    </Page>
  );
}
