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

export const yesNo = (value: boolean) => (value ? "Yes" : "No");

/** Formats attributes as `name=value` lines. */
export const formatPairs = (pairs: Record<string, string> = {}) =>
  Object.entries(pairs)
    .map(([name, value]) => `${name}=${value}`)
    .join("\n");
