// Replaces React's JSX runtime in the console and its libraries (see vite.config.js), so that text is escaped where it
// enters the DOM. Component props, links and input values keep the real text.
//
// Call `printable` for text that is not a JSX child: the document title, a chart legend or a bare string that a
// component returns.
import { createElement, Fragment, type ElementType, type Key, type ReactNode } from "react";
import { printableLines } from "./printable";

export { Fragment };

type Props = Record<string, unknown>;

const TEXT_PROPS = ["children", "title", "placeholder", "alt", "aria-label", "data-label"];

function escapeText(value: unknown): unknown {
  if (typeof value === "string") return printableLines(value);
  return Array.isArray(value) ? value.map(escapeText) : value;
}

function elementProps(type: ElementType, props: Props, key?: Key) {
  const result: Props = { key, ...props };
  if (typeof type === "string" || type === Fragment) {
    for (const name of TEXT_PROPS) if (name in props) result[name] = escapeText(props[name]);
  }
  return result;
}

export const jsx = (type: ElementType, props: Props, key?: Key) => createElement(type, elementProps(type, props, key));

/** Passes a fixed list of children as arguments, so that React does not require keys for them. */
export function jsxs(type: ElementType, props: Props, key?: Key) {
  const { children, ...rest } = elementProps(type, props, key);
  return createElement(type, rest, ...(children as ReactNode[]));
}

export const jsxDEV = (type: ElementType, props: Props, key?: Key, fixedChildren?: boolean) =>
  (fixedChildren ? jsxs : jsx)(type, props, key);
