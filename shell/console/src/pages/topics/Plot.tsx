import { useMemo } from "react";
import { Chart, type Series } from "../../ui/Chart";
import { Note } from "../../ui/Page";
import type { Reading } from "./readings";

const COLORS = ["#5c7cfa", "#12b886", "#f08c00", "#9775fa", "#fa5252", "#15aabf"];

/** One field over time, with a line per topic. */
export function Plot({ readings, field }: { readings: Reading[]; field: string }) {
  const { samples, series, topics } = useMemo(() => {
    const withField = readings.filter(({ values }) => values.has(field));
    const topics = [...new Set(withField.map(({ topic }) => topic))].sort();
    const series = COLORS.slice(0, topics.length).map((color, index): Series<Reading> => ({
      label: topics[index] ?? "",
      color,
      read: ({ topic, values }) => (topic === topics[index] ? (values.get(field) ?? null) : null),
    }));
    const samples = withField.filter(({ topic }) => series.some(({ label }) => label === topic));
    return { samples, series, topics };
  }, [readings, field]);
  return (
    <>
      <Chart measured title={field} series={series} samples={samples} />
      {topics.length > series.length && (
        <Note>
          The chart shows {series.length} of {topics.length} topics. Narrow the filter to see the others.
        </Note>
      )}
    </>
  );
}
