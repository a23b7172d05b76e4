// The API token of this browser tab.
import { useSyncExternalStore } from "react";

// Brokers under different sub-paths of one proxy must not be sent each other's tokens.
const KEY = `mast-token:${location.pathname}`;
const listeners = new Set<() => void>();

export const getToken = () => sessionStorage.getItem(KEY);

/** Stores the token; `null` logs out. */
export function setToken(token: string | null) {
  if (token === null) sessionStorage.removeItem(KEY);
  else sessionStorage.setItem(KEY, token);
  listeners.forEach((notify) => notify());
}

function subscribe(notify: () => void) {
  listeners.add(notify);
  return () => listeners.delete(notify);
}

export const useLoggedIn = () => useSyncExternalStore(subscribe, getToken) !== null;
