import { Paper, useComputedColorScheme } from "@mantine/core";
import { useElementSize, useMergedRef } from "@mantine/hooks";
import { useEffect, useRef } from "react";
import uPlot from "uplot";
import { formatBytes, formatCount } from "./format";
import { Heading } from "./Page";
import { printable } from "./printable";

export interface Series<Sample> {
  label: string;
  color: string;
  bytes?: boolean;
  read: (sample: Sample, previous?: Sample) => number | null;
}

const MIN_SPAN_SECONDS = 30;
const LONG_SPAN_SECONDS = 12 * 3600;
const CHARACTER_WIDTH = 7;
const POWERS_OF_TWO = Array.from({ length: 50 }, (_, power) => 2 ** power);
const compact = new Intl.NumberFormat("en", { notation: "compact", maximumFractionDigits: 1 });
const precise = new Intl.NumberFormat("en", { maximumSignificantDigits: 12 });
const day = new Intl.DateTimeFormat("en-GB", { day: "numeric", month: "short" });
const minute = new Intl.DateTimeFormat("en-GB", { timeStyle: "short" });

/** Whether times need their day. */
const isLong = ({ data: [times] }: uPlot) => (times.at(-1) ?? 0) - (times[0] ?? 0) > LONG_SPAN_SECONDS;

function formatTime(plot: uPlot, seconds: number) {
  const time = new Date(seconds * 1000);
  return isLong(plot) ? `${day.format(time)}, ${minute.format(time)}` : time.toLocaleTimeString("en-GB");
}

/** A long axis shows the day at midnight, and the time elsewhere. */
function formatTimeTick(plot: uPlot, seconds: number) {
  if (!isLong(plot)) return formatTime(plot, seconds);
  const time = new Date(seconds * 1000);
  return (time.getHours() === 0 && time.getMinutes() === 0 ? day : minute).format(time);
}

export function formatMeasurement(value: number) {
  const size = Math.abs(value);
  return size >= 1e15 || (size > 0 && size < 1e-6) ? value.toExponential(3) : precise.format(value);
}

/** The legend shows the value under the pointer, or else the latest. */
function legendValue(format: (value: number, plot: uPlot) => string, skipsGaps?: boolean): uPlot.Series.Value {
  return (plot, _value, series, index) => {
    const values = Array.from(plot.data[series] ?? []).slice(0, index == null ? undefined : index + 1);
    const value = skipsGaps ? values.findLast((value) => value != null) : values.at(-1);
    return value == null ? "–" : format(value, plot);
  };
}

function options<Sample>(series: Series<Sample>[], width: number, dark: boolean, measured?: boolean): uPlot.Options {
  const bytes = series[0]?.bytes;
  const axis = { stroke: dark ? "#9ea8bb" : "#5a6475", ticks: { show: false } };
  const formatTick = measured ? formatMeasurement : bytes ? formatBytes : compact.format;
  const formatValue = measured ? formatMeasurement : bytes ? formatBytes : formatCount;
  return {
    width,
    height: measured ? 240 : 180,
    cursor: { y: false, drag: { x: false } },
    scales: {
      x: { range: (_plot, min, max) => [Math.min(min, max - MIN_SPAN_SECONDS), max] },
      y: measured ? {} : { range: (_plot, _min, max) => [0, Math.max(4, max * 1.15)] },
    },
    axes: [
      {
        ...axis,
        size: 28,
        space: (plot) => (isLong(plot) ? 55 : 90),
        grid: { show: false },
        values: (plot, ticks) => ticks.map((tick) => formatTimeTick(plot, tick)),
      },
      {
        ...axis,
        size: (_plot, labels) =>
          Math.max(44, 16 + CHARACTER_WIDTH * Math.max(...(labels ?? []).map((label) => label.length))),
        ...(bytes && { incrs: POWERS_OF_TWO }),
        grid: { stroke: "#8891a52b", width: 1 },
        values: (_plot, ticks) => ticks.map((tick) => formatTick(tick)),
      },
    ],
    series: [
      { label: "Time", value: legendValue((seconds, plot) => formatTime(plot, seconds)) },
      ...series.map(({ label, color }) => ({
        label: printable(label),
        stroke: color,
        width: 2,
        ...(measured ? { spanGaps: true, points: { fill: color } } : { fill: `${color}18`, points: { show: false } }),
        value: legendValue(formatValue, measured),
      })),
    ],
  };
}

interface Props<Sample> {
  title: string;
  /** A new array creates a new plot. */
  series: Series<Sample>[];
  /** In order of time, which is in milliseconds since the epoch. */
  samples: Sample[];
  /** The values are measurements, not counts: the axis need not start at 0, and each series has its own times. */
  measured?: boolean;
}

export function Chart<Sample extends { at: number }>({ title, series, samples, measured }: Props<Sample>) {
  const container = useRef<HTMLDivElement>(null);
  const { ref: measure, width } = useElementSize<HTMLDivElement>();
  const ref = useMergedRef(container, measure);
  const dark = useComputedColorScheme() === "dark";
  const plot = useRef<uPlot>(null);

  useEffect(() => {
    if (!container.current || !width) return;
    plot.current = new uPlot(options(series, width, dark, measured), [[], ...series.map(() => [])], container.current);
    return () => {
      plot.current?.destroy();
      plot.current = null;
    };
  }, [series, width, dark, measured]);

  // A new width or theme creates a new plot, which needs the data again.
  useEffect(() => {
    plot.current?.setData([
      samples.map((sample) => sample.at / 1000),
      ...series.map(({ read }) => samples.map((sample, index) => read(sample, samples[index - 1]))),
    ]);
  }, [samples, series, width, dark, measured]);

  return (
    <Paper withBorder p="md" role="figure" aria-label={title}>
      <Heading>{title}</Heading>
      <div ref={ref} />
    </Paper>
  );
}
