import { QueryCache, QueryClient } from "@tanstack/react-query";
import { hasStatus } from "./client";

const POLL_INTERVAL_MS = 5000;

export const CALLER_KEY = ["caller"];

/** Options for a query that makes the server scan a whole tenant, so it must not repeat by itself. */
export const ON_DEMAND = { refetchInterval: false, refetchOnWindowFocus: false, refetchOnReconnect: false } as const;

/** Polls the data on screen while the tab is visible, and checks the login when a request is refused. */
export const cache: QueryClient = new QueryClient({
  queryCache: new QueryCache({
    onError(error) {
      if (hasStatus(error, 401)) void cache.invalidateQueries({ queryKey: CALLER_KEY });
    },
  }),
  defaultOptions: {
    // A local broker is reachable even if the browser considers itself offline.
    queries: { retry: false, refetchInterval: POLL_INTERVAL_MS, networkMode: "always" },
    mutations: { networkMode: "always", gcTime: 0 },
  },
});
