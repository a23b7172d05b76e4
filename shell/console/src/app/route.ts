// Hash routes of the form `#/clients?tenant=acme&client=pump-1`.
import { useSyncExternalStore } from "react";

function subscribe(notify: () => void) {
  addEventListener("hashchange", notify);
  return () => removeEventListener("hashchange", notify);
}

export function useRoute() {
  const hash = useSyncExternalStore(subscribe, () => location.hash);
  const [page, query] = hash.slice("#/".length).split("?");
  return { page: page || "overview", params: new URLSearchParams(query) };
}

export const href = (page: string, params: Record<string, string>) => `#/${page}?${new URLSearchParams(params)}`;

export const navigate = (page: string, params: Record<string, string>) => location.assign(href(page, params));
