import { Paper, useComputedColorScheme } from "@mantine/core";
import { useElementSize } from "@mantine/hooks";
import { useEffect, useRef } from "react";
import uPlot from "uplot";
import { formatBytes, formatCount } from "../../ui/format";
import { Heading } from "../../ui/Page";
import type { Sample } from "./samples";

export interface Series {
  label: string;
  color: string;
  bytes?: boolean;
  read: (sample: Sample, previous?: Sample) => number | null;
}

const MIN_SPAN_SECONDS = 30;
const POWERS_OF_TWO = Array.from({ length: 50 }, (_, power) => 2 ** power);
const compact = new Intl.NumberFormat("en", { notation: "compact", maximumFractionDigits: 1 });
const clock = (seconds: number) => new Date(seconds * 1000).toLocaleTimeString("en-GB");

/** The legend shows the value under the pointer, or else the latest. */
function legendValue(format: (value: number) => string): uPlot.Series.Value {
  return (plot, _value, series, index) => {
    const value = plot.data[series]?.at(index ?? -1);
    return value == null ? "–" : format(value);
  };
}

function options(series: Series[], width: number, dark: boolean): uPlot.Options {
  const bytes = series[0]?.bytes;
  const axis = { stroke: dark ? "#9ea8bb" : "#5a6475", ticks: { show: false } };
  return {
    width,
    height: 180,
    cursor: { y: false, drag: { x: false } },
    scales: {
      x: { range: (_plot, min, max) => [Math.min(min, max - MIN_SPAN_SECONDS), max] },
      y: { range: (_plot, _min, max) => [0, Math.max(4, max * 1.15)] },
    },
    axes: [
      { ...axis, size: 28, space: 90, grid: { show: false }, values: (_plot, ticks) => ticks.map(clock) },
      {
        ...axis,
        size: bytes ? 62 : 44,
        ...(bytes && { incrs: POWERS_OF_TWO }),
        grid: { stroke: "#8891a52b", width: 1 },
        values: (_plot, ticks) => ticks.map((tick) => (bytes ? formatBytes(tick) : compact.format(tick))),
      },
    ],
    series: [
      { label: "Time", value: legendValue(clock) },
      ...series.map(({ label, color }) => ({
        label,
        stroke: color,
        fill: `${color}18`,
        width: 2,
        points: { show: false },
        value: legendValue(bytes ? formatBytes : formatCount),
      })),
    ],
  };
}

export function Chart({ title, series, samples }: { title: string; series: Series[]; samples: Sample[] }) {
  const { ref, width } = useElementSize<HTMLDivElement>();
  const dark = useComputedColorScheme() === "dark";
  const plot = useRef<uPlot>(null);

  useEffect(() => {
    if (!ref.current || !width) return;
    plot.current = new uPlot(options(series, width, dark), [[], ...series.map(() => [])], ref.current);
    return () => {
      plot.current?.destroy();
      plot.current = null;
    };
  }, [ref, series, width, dark]);

  // A new width or theme creates a new plot, which needs the data again.
  useEffect(() => {
    plot.current?.setData([
      samples.map((sample) => sample.at / 1000),
      ...series.map(({ read }) => samples.map((sample, index) => read(sample, samples[index - 1]))),
    ]);
  }, [samples, series, width, dark]);

  return (
    <Paper withBorder p="md" h="100%">
      <Heading>{title}</Heading>
      <div ref={ref} />
    </Paper>
  );
}
