// Tenant rules and node rules have the same shape but different routes.
import { api, bodyOf, ifMatch, type Schemas } from "../../api/client";

export type Rule = Schemas["RuleSpec"];
/** `tenant` is null for the node rules. */
export type RuleList = Schemas["RulesView"] & { tenant: string | null };

export async function loadRules(tenant: string | null): Promise<RuleList> {
  const response =
    tenant === null ? api.GET("/rules") : api.GET("/tenants/{tenant}/rules", { params: { path: { tenant } } });
  return { ...(await bodyOf(response)), tenant };
}

export function replaceRules(list: RuleList, rules: Rule[]) {
  const request = { headers: ifMatch(list), body: { rules } };
  return list.tenant === null
    ? api.PUT("/rules", request)
    : api.PUT("/tenants/{tenant}/rules", { ...request, params: { path: { tenant: list.tenant } } });
}

export function removeRules(list: RuleList) {
  const headers = ifMatch(list);
  return list.tenant === null
    ? api.DELETE("/rules", { headers })
    : api.DELETE("/tenants/{tenant}/rules", { headers, params: { path: { tenant: list.tenant } } });
}
