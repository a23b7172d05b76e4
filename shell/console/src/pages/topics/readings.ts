// Finds the numbers in payloads.
import { fromBase64 } from "../../ui/Payload";
import { timeOf, type StoredMessage } from "./history";

const MAX_DEPTH = 4;
const MAX_FIELDS = 100;
const DECIMAL = /^[+-]?(\d+(\.\d*)?|\.\d+)(e[+-]?\d+)?$/i;

/** The field name of a payload that is a number. */
export const WHOLE_PAYLOAD = "Payload";

export interface Reading {
  at: number;
  topic: string;
  /** By JSON path, such as `motor.rpm`. */
  values: Map<string, number>;
}

function collect(value: unknown, path: string[], values: Map<string, number>) {
  if (typeof value === "number" && Number.isFinite(value)) values.set(path.join(".") || WHOLE_PAYLOAD, value);
  if (typeof value !== "object" || value === null || path.length >= MAX_DEPTH) return;
  for (const [key, child] of Object.entries(value)) {
    if (values.size < MAX_FIELDS) collect(child, [...path, key], values);
  }
}

function numbersIn(payload: string) {
  const values = new Map<string, number>();
  const text = new TextDecoder().decode(fromBase64(payload)).trim();
  try {
    collect(DECIMAL.test(text) ? Number(text) : JSON.parse(text), [], values);
  } catch {
    // A payload that is not JSON has no fields.
  }
  return values;
}

/** The messages that have numbers, in order of time, and their fields, starting with those of the newest. */
export function readingsOf(messages: StoredMessage[]) {
  const readings: Reading[] = messages
    .map((message) => ({ at: timeOf(message) ?? 0, topic: message.topic, values: numbersIn(message.payload) }))
    .filter(({ at, values }) => at > 0 && values.size > 0)
    .sort((a, b) => a.at - b.at);
  const fields = new Set(readings.toReversed().flatMap(({ values }) => [...values.keys()]));
  return { readings, fields: [...fields].slice(0, MAX_FIELDS) };
}
