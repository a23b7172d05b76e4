import type { SyntheticEvent } from "react";
import { fieldError } from "../api/client";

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

  /** One value per line. `""` stands for the empty string. */
  lines(name: string) {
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

  /** One `name=value` per line. Throws on any other line. */
  pairs(name: string): Record<string, string> {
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
