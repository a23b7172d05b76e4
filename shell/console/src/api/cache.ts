import { QueryCache, QueryClient } from "@tanstack/react-query";
import { hasCode } from "./client";
import { setToken } from "./token";

const POLL_INTERVAL_MS = 5000;

/** Polls the data on screen, and logs out once the token is revoked or expires. */
export const cache: QueryClient = new QueryClient({
  queryCache: new QueryCache({
    onError(error) {
      // A pending change may be replacing the bootstrap token; logging out now would lose the new secret.
      if (hasCode(error, "token_unknown") && !cache.isMutating()) setToken(null);
    },
  }),
  defaultOptions: {
    // A local broker is reachable even if the browser considers itself offline.
    queries: { retry: false, refetchInterval: POLL_INTERVAL_MS, networkMode: "always" },
    mutations: { networkMode: "always", gcTime: 0 },
  },
});
