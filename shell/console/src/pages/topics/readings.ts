// Finds the numbers in payloads.
import { fromBase64 } from "../../ui/Payload";
import { Buckets, type Point } from "./Buckets";

const MAX_DEPTH = 4;
export const MAX_FIELDS = 100;
const MAX_TOPICS = 6;
const DECIMAL = /^[+-]?(\d+(\.\d*)?|\.\d+)(e[+-]?\d+)?$/i;

/** The field name of a payload that is a number. */
export const WHOLE_PAYLOAD = "Payload";

export interface Field {
  /** A JSON path, such as `motor.rpm`. */
  name: string;
  /** The time of its newest value. */
  updated: number;
  /** By topic. */
  lines: Map<string, Buckets>;
  hasMoreTopics: boolean;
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

/** Keeps the topics that sort first. A removed topic can never return, so each remaining line is complete. */
function addPoint(field: Field, topic: string, point: Point) {
  field.updated = Math.max(field.updated, point.at);
  const line = field.lines.get(topic);
  if (line) return line.add(point);
  field.lines.set(topic, new Buckets(point));
  if (field.lines.size <= MAX_TOPICS) return;
  field.lines.delete([...field.lines.keys()].reduce((a, b) => (a > b ? a : b)));
  field.hasMoreTopics = true;
}

/** The numbers of many messages, with a bound on fields, topics and points. */
export class Readings {
  hasMoreFields = false;
  readonly fields = new Map<string, Field>();

  add(at: number, topic: string, payload: string) {
    for (const [name, value] of numbersIn(payload)) {
      if (!this.fields.has(name) && this.fields.size < MAX_FIELDS) {
        this.fields.set(name, { name, updated: at, lines: new Map(), hasMoreTopics: false });
      }
      const field = this.fields.get(name);
      if (field) addPoint(field, topic, { at, value });
      else this.hasMoreFields = true;
    }
  }

  /** Starts with the fields of the newest message. */
  names() {
    return [...this.fields.values()].sort((a, b) => b.updated - a.updated).map(({ name }) => name);
  }
}
