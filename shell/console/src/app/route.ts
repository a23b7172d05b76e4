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

export const href = (page: string, params: Record<string, string>) => `#/${page}?${new URLSearchParams(params)}`;

export const navigate = (page: string, params: Record<string, string>) => location.assign(href(page, params));

/** Stores a page's inputs in its history entry, so that Back and a reload restore them. An empty value removes one. */
export function replaceParams(changes: Record<string, string | undefined>) {
  const { page, params } = parse(location.hash);
  for (const [name, value] of Object.entries(changes)) {
    if (value) params.set(name, value);
    else params.delete(name);
  }
  history.replaceState(null, "", href(page, Object.fromEntries(params)));
  update(current.visit);
}
