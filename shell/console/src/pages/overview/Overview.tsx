import { Paper, Text } from "@mantine/core";
import { useRoute } from "../../app/route";
import { useScope } from "../../app/scope";
import { ErrorAlert, MissingEdges } from "../../ui/alerts";
import { Chart, type Series } from "../../ui/Chart";
import { formatBytes, formatCount } from "../../ui/format";
import { Loading, Note, Page } from "../../ui/Page";
import { chosen, UrlChoice, type Menu } from "../../ui/UrlChoice";
import { ActiveAlarms } from "../alarms/ActiveAlarms";
import { FirstClient } from "./FirstClient";
import { rateOf, useSamples, type Sample } from "./samples";
import { UsageCharts } from "./UsageCharts";

/** The values are hours of stored usage. Without one, the charts show live samples. */
const RANGES: Menu = {
  label: "Range",
  param: "hours",
  options: [
    { value: "", label: "Last 15 minutes" },
    { value: "24", label: "Last 24 hours" },
    { value: "168", label: "Last 7 days" },
  ],
};

const CHARTS: Record<string, Series<Sample>[]> = {
  "Messages per second": [
    { label: "Received", color: "#5c7cfa", read: rateOf("published") },
    { label: "Delivered", color: "#12b886", read: rateOf("delivered") },
  ],
  Clients: [
    { label: "Connections", color: "#5c7cfa", read: (sample) => sample.connections },
    { label: "Sessions", color: "#12b886", read: (sample) => sample.sessions },
  ],
  "Messages held": [
    { label: "In memory", color: "#f08c00", read: (sample) => sample.queued },
    { label: "In the log", color: "#5c7cfa", read: (sample) => sample.log_messages },
  ],
  Storage: [{ label: "Size", color: "#9775fa", bytes: true, read: (sample) => sample.log_bytes }],
  "Drops per second": [{ label: "Dropped", color: "#fa5252", read: rateOf("dropped") }],
};

const compact = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 4 });
const formatTotal = (value: number) => (value < 1e6 ? formatCount(value) : compact.format(value));

function Totals({ sample, unrouted }: { sample: Sample; unrouted: number }) {
  const totals = {
    Connections: formatTotal(sample.connections),
    Subscriptions: formatTotal(sample.subscriptions),
    "Retained topics": formatTotal(sample.retained),
    "Message storage": formatBytes(sample.log_bytes),
    "Total received": (
      <>
        {formatTotal(sample.published)}
        {unrouted > 0 && (
          <Text size="xs" c="dimmed">
            {formatTotal(unrouted)} had no subscriber
          </Text>
        )}
      </>
    ),

    "Total dropped": formatTotal(sample.dropped),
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
  const scope = useScope();
  const tenant = scope.tenantChosen ? scope.tenant : undefined;
  const { data, error, isPending } = useSamples(tenant);
  const { params } = useRoute();
  const range = chosen(RANGES, params);
  const samples = data?.samples ?? [];
  const latest = samples.at(-1);
  return (
    <Page
      title="Overview"
      summary={`The ${range.label.toLowerCase()} of ${tenant ? `tenant ${tenant}` : "all tenants"}. Totals are counted since startup.`}
      actions={
        <>
          {data && <Note>Version {data.version}</Note>}
          <UrlChoice menu={RANGES} params={params} />
        </>
      }
    >
      <ErrorAlert error={error} />
      <ActiveAlarms tenant={tenant} />
      {isPending && <Loading />}
      {latest && (
        <>
          <MissingEdges edges={latest.missing} />
          {latest.connections <= 1 && latest.published === 0 && <FirstClient />}
          <Totals sample={latest} unrouted={data?.unrouted ?? 0} />
          {range.value ? (
            <UsageCharts tenant={tenant} count={Number(range.value)} now={latest.at} />
          ) : (
            <div className="charts">
              {Object.entries(CHARTS).map(([title, series]) => (
                <Chart key={title} title={title} series={series} samples={samples} />
              ))}
            </div>
          )}
        </>
      )}
    </Page>
  );
}
