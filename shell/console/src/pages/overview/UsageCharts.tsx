import { useQuery } from "@tanstack/react-query";
import { api, bodyOf } from "../../api/client";
import { ErrorAlert, Warning } from "../../ui/alerts";
import { Chart, type Series } from "../../ui/Chart";
import { Loading, Note } from "../../ui/Page";

const HOUR_MS = 3_600_000;
const POLL_INTERVAL_MS = 60_000;
const PAGE_SIZE = 10_000;
const MAX_PAGES = 10;
const FIGURES = [
  "messages_in",
  "messages_out",
  "bytes_in",
  "bytes_out",
  "peak_connections",
  "peak_storage_bytes",
] as const;

type Hour = { at: number } & Partial<Record<(typeof FIGURES)[number], number>>;

const CHARTS: Record<string, Series<Hour>[]> = {
  "Messages per hour": [
    { label: "Received", color: "#5c7cfa", read: (hour) => hour.messages_in ?? 0 },
    { label: "Sent", color: "#12b886", read: (hour) => hour.messages_out ?? 0 },
  ],
  "Peak connections": [{ label: "Connections", color: "#5c7cfa", read: (hour) => hour.peak_connections ?? 0 }],
  "Traffic per hour": [
    { label: "Received", color: "#5c7cfa", bytes: true, read: (hour) => hour.bytes_in ?? 0 },
    { label: "Sent", color: "#12b886", bytes: true, read: (hour) => hour.bytes_out ?? 0 },
  ],
  "Peak storage": [{ label: "Size", color: "#9775fa", bytes: true, read: (hour) => hour.peak_storage_bytes ?? 0 }],
};

/** Sums the tenants' rows for each of `count` hours from `start`. An hour without usage has no row. */
async function loadHours(tenant: string | undefined, start: number, count: number) {
  const hours = Array.from({ length: count }, (_, index): Hour => ({ at: start + index * HOUR_MS }));
  const range = { tenant, from: new Date(start).toISOString(), limit: PAGE_SIZE };
  let after: string | undefined;
  let index = 0;
  for (let pages = 0; pages < MAX_PAGES; pages++) {
    const page = await bodyOf(api.GET("/usage", { params: { query: { ...range, after } } }));
    for (const row of page.items) {
      index = (row.from - start) / HOUR_MS;
      const hour = hours[index];
      if (hour) FIGURES.forEach((figure) => (hour[figure] = (hour[figure] ?? 0) + row[figure]));
    }
    after = page.next ?? undefined;
    if (!after) return { hours, isCut: false };
  }
  return { hours: hours.slice(0, index), isCut: true };
}

/** The last `count` hours up to `now`, the broker's time. */
export function UsageCharts({ tenant, count, now }: { tenant?: string; count: number; now: number }) {
  const start = (Math.floor(now / HOUR_MS) + 1 - count) * HOUR_MS;
  const { data, error, isPending } = useQuery({
    queryKey: ["usage-hours", tenant, start, count],
    queryFn: () => loadHours(tenant, start, count),
    refetchInterval: POLL_INTERVAL_MS,
  });
  return (
    <>
      <ErrorAlert error={error} />
      {isPending && <Loading />}
      {data?.isCut && <Warning>The charts end early, because there are too many tenants. Select one.</Warning>}
      {data && (
        <>
          <div className="columns">
            {Object.entries(CHARTS).map(([title, series]) => (
              <Chart key={title} title={title} series={series} samples={data.hours} />
            ))}
          </div>
          <Note>
            Each point covers the hour that starts there. Usage appears once it is stored, by default every minute.
            {!tenant && " A peak is the sum of the tenants' peaks."}
          </Note>
        </>
      )}
    </>
  );
}
