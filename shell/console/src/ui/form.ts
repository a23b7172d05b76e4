import type { SyntheticEvent } from "react";
import { fieldError } from "../api/client";
import { formatPairs } from "./format";

/** Reads a submitted form by field name. */
export class FormValues {
  constructor(private readonly data: FormData) {}

  text(name: string) {
    const value = this.data.get(name);
    return typeof value === "string" ? value : "";
  }

  optional(name: string) {
    return this.text(name) || undefined;
  }

  number(name: string) {
    return this.text(name) ? Number(this.text(name)) : undefined;
  }

  file(name: string) {
    const value = this.data.get(name);
    return value instanceof File && value.name ? value : undefined;
  }

  checked(name: string) {
    return this.data.has(name);
  }

  private isUnchanged(name: string, initial: string) {
    const normalize = (text: string) => text.replace(/\r\n?/g, "\n");
    return normalize(this.text(name)) === normalize(initial);
  }

  /** One value per line. `""` stands for the empty string. An unedited input gives `initial`, even if it has line breaks. */
  lines(name: string, initial?: string[]) {
    if (initial && this.isUnchanged(name, toLines(initial))) return initial;
    return this.text(name)
      .split(/\r?\n/)
      .filter(Boolean)
      .map((line) => (line === '""' ? "" : line));
  }

  /** Values separated by commas or spaces. */
  words(name: string) {
    return this.text(name)
      .split(/[\s,]+/)
      .filter(Boolean);
  }

  /** One `name=value` per line. Throws on any other line. An unedited input gives `initial`. */
  pairs(name: string, initial?: Record<string, string>): Record<string, string> {
    if (initial && this.isUnchanged(name, formatPairs(initial))) return initial;
    return Object.fromEntries(
      this.lines(name).map((line) => {
        const equals = line.indexOf("=");
        if (equals < 1) throw fieldError(name, `Invalid line "${line}": expected name=value.`);
        return [line.slice(0, equals), line.slice(equals + 1)];
      }),
    );
  }
}

/** The inverse of `FormValues.lines`. */
export const toLines = (values: string[] = []) => values.map((value) => value || '""').join("\n");

export function submitHandler(submit: (form: FormValues) => void) {
  return (event: SyntheticEvent<HTMLFormElement>) => {
    event.preventDefault();
    submit(new FormValues(new FormData(event.currentTarget)));
  };
}
