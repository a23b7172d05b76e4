const decimal = new Intl.NumberFormat("en", { maximumFractionDigits: 1 });
const clock = new Intl.DateTimeFormat("en-GB", {
  hour: "2-digit",
  minute: "2-digit",
  second: "2-digit",
  fractionalSecondDigits: 3,
});
const BYTE_UNITS = ["B", "KiB", "MiB", "GiB", "TiB"];

export const formatCount = (value: number) => decimal.format(value);

export function formatBytes(bytes: number) {
  const power = Math.min(Math.floor(Math.log2(Math.max(bytes, 1)) / 10), BYTE_UNITS.length - 1);
  return `${decimal.format(bytes / 1024 ** power)}\u00a0${BYTE_UNITS[power]}`;
}

export const formatClock = (ms: number) => clock.format(ms);

/** A duration in its largest whole unit, such as "3 min". */
export function formatDuration(ms: number) {
  const seconds = Math.max(0, ms / 1000);
  const [unit, size] = Object.entries({ d: 86_400, h: 3600, min: 60 }).find(([, size]) => seconds >= size) ?? ["s", 1];
  return `${Math.floor(seconds / size)}\u00a0${unit}`;
}

export const formatAge = (ms: number) => formatDuration(Date.now() - ms);

export const yesNo = (value: boolean) => (value ? "Yes" : "No");

/** Formats attributes as `name=value` lines. */
export const pairLines = (pairs: Record<string, string> = {}) =>
  Object.entries(pairs).map(([name, value]) => `${name}=${value}`);

export const formatPairs = (pairs?: Record<string, string>) => pairLines(pairs).join("\n");
