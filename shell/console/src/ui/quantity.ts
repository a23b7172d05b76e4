// Sizes and durations as people type them, such as `64 KiB` or `7d`.
import { fieldError } from "../api/client";
import type { FormValues } from "./form";

export interface Quantity {
  /** The units in which a value is shown, the largest first. The last is that of a bare number. */
  units: Record<string, number>;
  /** Further units that are accepted. */
  aliases: Record<string, number>;
  examples: string;
}

export const SIZE: Quantity = {
  units: { TiB: 2 ** 40, GiB: 2 ** 30, MiB: 2 ** 20, KiB: 2 ** 10, B: 1 },
  aliases: { T: 2 ** 40, G: 2 ** 30, M: 2 ** 20, K: 2 ** 10, TB: 1e12, GB: 1e9, MB: 1e6, kB: 1e3 },
  examples: "512 B, 64 KiB or 1.5 GiB",
};

export const DURATION: Quantity = {
  units: { d: 86_400, h: 3600, min: 60, s: 1 },
  aliases: { m: 60 },
  examples: "30 s, 15 min, 2 h or 7 d",
};

/** Uses the largest unit that needs no rounding, so that saving an unedited input keeps its value. */
export function formatQuantity({ units }: Quantity, value?: number) {
  if (value === undefined) return "";
  const [unit, size] = Object.entries(units).find(([, size]) => value >= size && value % size === 0) ?? ["", 1];
  return `${value / size} ${unit}`.trim();
}

/** Returns bytes or seconds, or undefined for an empty input. Throws on any other text. */
export function readQuantity({ units, aliases, examples }: Quantity, form: FormValues, name: string) {
  const text = form.text(name).trim();
  if (!text) return undefined;
  const [, number, unit] = /^(\d+(?:\.\d+)?)\s*([a-z]*)$/i.exec(text) ?? [];
  const sizes = Object.entries({ "": 1, ...units, ...aliases });
  const size = sizes.find(([known]) => known.toLowerCase() === unit?.toLowerCase())?.[1];
  const exact = Number(number) * (size ?? NaN);
  // Rounding to 0 could change the meaning of a limit.
  const isTooSmall = exact > 0 && exact < 1;
  if (isTooSmall || !Number.isSafeInteger(Math.round(exact)))
    throw fieldError(name, `Enter a value such as ${examples}.`);
  return Math.round(exact);
}
