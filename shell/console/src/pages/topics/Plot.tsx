import { useMemo } from "react";
import { Chart, formatMeasurement, type Series } from "../../ui/Chart";
import { Note } from "../../ui/Page";
import type { Point } from "./Buckets";
import type { Field } from "./readings";

const COLORS = ["#5c7cfa", "#12b886", "#f08c00", "#9775fa", "#fa5252", "#15aabf"];

/** One field over time, with a line per topic. */
export function Plot({ field }: { field: Field }) {
  const { samples, series } = useMemo(() => {
    const topics = [...field.lines.keys()].sort();
    const series = COLORS.slice(0, topics.length).map((color, index): Series<Point & { topic: string }> => ({
      label: topics[index] ?? "",
      color,
      read: ({ topic, value }) => (topic === topics[index] ? value : null),
    }));
    const samples = [...field.lines]
      .flatMap(([topic, line]) => line.points().map((point) => ({ ...point, topic })))
      .sort((a, b) => a.at - b.at);
    return { samples, series };
  }, [field]);
  const values = samples.map(({ value }) => value);
  return (
    <>
      <Chart measured title={field.name} series={series} samples={samples} />
      <Note>
        Minimum {formatMeasurement(Math.min(...values))}, maximum {formatMeasurement(Math.max(...values))}. Where values
        are dense, the chart shows the lowest and highest of each interval.
      </Note>
      {field.hasMoreTopics && (
        <Note>The chart shows only the first {series.length} topics. Narrow the filter to see the others.</Note>
      )}
    </>
  );
}
