// Hash routes of the form `#/clients?tenant=acme&client=pump-1`.
import { useSyncExternalStore } from "react";
import { restoreLinkedPage } from "./linkedPage";

restoreLinkedPage();

/** `visit` counts navigations, including Back. `replaceParams` is not one. */
let current = { hash: location.hash, visit: 0 };
const listeners = new Set<() => void>();

function update(visit: number) {
  current = { hash: location.hash, visit };
  listeners.forEach((notify) => notify());
}

addEventListener("hashchange", () => update(current.visit + 1));

function subscribe(notify: () => void) {
  listeners.add(notify);
  return () => listeners.delete(notify);
}

function parse(hash: string) {
  const [page, query] = hash.slice("#/".length).split("?");
  return { page: page || "overview", params: new URLSearchParams(query) };
}

export function useRoute() {
  const { hash, visit } = useSyncExternalStore(subscribe, () => current);
  return { ...parse(hash), visit };
}

type Params = Record<string, string> | URLSearchParams;

export const href = (page: string, params: Params) => `#/${page}?${new URLSearchParams(params)}`;

export const navigate = (page: string, params: Params) => location.assign(href(page, params));

const CURSORS_PREFIX = "after.";

/** The parameter with the cursor of each page that a table has turned to. */
export const cursorsParam = (table: string) => CURSORS_PREFIX + table.toLowerCase().replaceAll(" ", "-");

const isCursors = (name: string) => name.startsWith(CURSORS_PREFIX);

/** The same inputs with every table on its first page. */
export const withoutCursors = (params: URLSearchParams) =>
  new URLSearchParams([...params].filter(([name]) => !isCursors(name)));

/**
 * Stores a page's inputs in its history entry, so that Back and a reload restore them. An empty text or list removes
 * one. A change to anything but cursors returns the tables to their first pages.
 */
export function replaceParams(changes: Record<string, string | string[] | undefined>) {
  const { page, params: former } = parse(location.hash);
  const params = Object.keys(changes).every(isCursors) ? former : withoutCursors(former);
  for (const [name, values] of Object.entries(changes)) {
    params.delete(name);
    for (const value of [values || []].flat()) params.append(name, value);
  }
  history.replaceState(null, "", href(page, params));
  update(current.visit);
}
