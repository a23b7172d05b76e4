// The rules of the node, a tenant and a plan have the same shape but different routes.
import { api, bodyOf, ifMatch, type Schemas } from "../../api/client";

export type Rule = Schemas["RuleSpec"];

export interface RuleList {
  rules: Rule[];
  /** Unlike no list, a stored list denies by default even if it is empty. */
  isStored: boolean;
  /** For a tenant: the rules of its plan, which follow its own. */
  planRules?: Rule[];
  ofNode: boolean;
  /** Completes "the rules of". */
  owner: string;
  /** Completes "applies in". */
  reach: string;
  /** Both changes fail if the list has changed since it was loaded. */
  replace: (rules: Rule[]) => Promise<unknown>;
  remove: () => Promise<unknown>;
}

export async function loadNodeRules(): Promise<RuleList> {
  const view = await bodyOf(api.GET("/rules"));
  const headers = ifMatch(view);
  return {
    rules: view.rules,
    isStored: view.revision > 0,
    ofNode: true,
    owner: "the node",
    reach: "every tenant",
    replace: (rules) => api.PUT("/rules", { headers, body: { rules } }),
    remove: () => api.DELETE("/rules", { headers }),
  };
}

export async function loadTenantRules(tenant: string): Promise<RuleList> {
  const params = { path: { tenant } };
  const view = await bodyOf(api.GET("/tenants/{tenant}/rules", { params }));
  const headers = ifMatch(view);
  return {
    rules: view.rules,
    isStored: view.revision > 0,
    planRules: view.plan_rules ?? undefined,
    ofNode: false,
    owner: `tenant ${tenant}`,
    reach: `tenant ${tenant}`,
    replace: (rules) => api.PUT("/tenants/{tenant}/rules", { params, headers, body: { rules } }),
    remove: () => api.DELETE("/tenants/{tenant}/rules", { params, headers }),
  };
}
