import { useQuery } from "@tanstack/react-query";
import { cache, CALLER_KEY } from "./cache";
import { api, bodyOf, hasStatus, type Schemas } from "./client";
import { credentials } from "./credentials";

/** Null if nobody is logged in. */
type Caller = Schemas["Scope"] | null;

const SETTINGS_KEY = ["console"];

const currentCaller = () => cache.getQueryData<Caller>(CALLER_KEY) ?? null;

function adopt(caller: Caller) {
  credentials.csrfToken = caller?.csrf_token ?? undefined;
  if (!caller) credentials.bearer = undefined;
  // The previous login may have had a wider scope.
  if (caller?.tenant !== currentCaller()?.tenant) {
    cache.removeQueries({ predicate: ({ queryKey: [name] }) => name !== CALLER_KEY[0] && name !== SETTINGS_KEY[0] });
  }
  return caller;
}

async function replaceCaller(caller: Caller) {
  await cache.cancelQueries({ queryKey: CALLER_KEY });
  cache.setQueryData(CALLER_KEY, adopt(caller));
}

/** Restores the login from its cookie, and follows changes to its role. */
export function useCaller() {
  return useQuery<Caller>({
    queryKey: CALLER_KEY,
    refetchInterval: ({ state }) => (state.data === null ? false : 15_000),
    async queryFn({ signal }) {
      const caller = await bodyOf(api.GET("/scope")).catch((error: unknown) => {
        if (!hasStatus(error, 401)) throw error;
        // A pending change may be replacing the bootstrap token; logging out now would lose the new secret.
        return cache.isMutating() ? currentCaller() : null;
      });
      signal.throwIfAborted();
      return adopt(caller);
    },
  });
}

/** The branding and login methods, which are public. */
export const useConsoleSettings = () =>
  useQuery({
    queryKey: SETTINGS_KEY,
    queryFn: () => bodyOf(api.GET("/console")),
    refetchInterval: false,
    retryOnMount: false,
    staleTime: 1000,
  });

export async function logIn(body: Schemas["Credentials"]) {
  let caller;
  try {
    caller = await bodyOf(api.POST("/login", { body }));
    credentials.bearer = undefined;
  } catch (error) {
    // A login is a write. A token also works while the store is down, when the console is needed most.
    if (!body.token || !hasStatus(error, 503)) throw error;
    const bearer = encodeURIComponent(body.token);
    caller = await bodyOf(api.GET("/scope", { headers: { Authorization: `Bearer ${bearer}` } }));
    credentials.bearer = bearer;
  }
  await replaceCaller(caller);
}

export async function logOut() {
  try {
    if (!credentials.bearer) await api.DELETE("/login");
  } catch (error) {
    if (!hasStatus(error, 401)) throw error;
  }
  await replaceCaller(null);
}
