// The broker explains only its rules. This finds out whether the tested client could log in at all.
import { api, bodyOf, hasStatus, type Schemas } from "../../api/client";
import { loadPage } from "../../api/paging";
import { isInNetwork, matchesPattern } from "./matching";

type Login = Pick<Schemas["ExplainRequest"], "user" | "client_id" | "source">;

function isBanned(ban: Schemas["BanView"], tenant: string, { user, client_id, source }: Login) {
  if (ban.tenant && ban.tenant !== tenant) return false;
  if (ban.client_id) return matchesPattern(ban.client_id, client_id ?? "");
  if (ban.address) return Boolean(source && isInNetwork(ban.address, source));
  return Boolean(user) && (ban.user === user || ban.user === `${tenant}:${user}`);
}

async function banRefusal(tenant: string, login: Login) {
  const { items } = await loadPage((query) => api.GET("/bans", { params: { query } }), Infinity);
  if (items.some(({ id }) => id === `suspended-${tenant}`)) return `Tenant ${tenant} is suspended.`;
  const ban = items.find((ban) => isBanned(ban, tenant, login));
  if (!ban) return undefined;
  const subject = ban.client_id ? "client ID" : ban.address ? "address" : "user";
  return `The ${subject} is banned${ban.reason ? `: ${ban.reason}` : ""}.`;
}

async function isInPasswordFile(tenant: string, user: string) {
  const { items } = await loadPage(
    (page) =>
      api.GET("/tenants/{tenant}/file-users", { params: { path: { tenant }, query: { ...page, search: user } } }),
    Infinity,
  );
  return items.some(({ name }) => name === user);
}

async function userRefusal(tenant: string, user: string, clientId?: string) {
  const stored = await bodyOf(api.GET("/tenants/{tenant}/users/{user}", { params: { path: { tenant, user } } })).catch(
    (error: unknown) => {
      if (!hasStatus(error, 404)) throw error;
    },
  );
  if (!stored) {
    if (await isInPasswordFile(tenant, user)) return undefined;
    return `Tenant ${tenant} has no user ${user}. Only a token, a certificate or an external authenticator could admit that name.`;
  }
  if (!stored.enabled) return `The user ${user} is disabled.`;
  if (clientId && stored.client_id && !matchesPattern(stored.client_id, clientId, user)) {
    return `The client ID of the user ${user} must match ${stored.client_id}.`;
  }
  return undefined;
}

/** Why the login would fail, as far as the caller can see the tenant's users and bans. */
export async function findRefusal(tenant: string, login: Login): Promise<string | undefined> {
  const ban = await banRefusal(tenant, login);
  if (ban || !login.user) return ban;
  return userRefusal(tenant, login.user, login.client_id);
}
