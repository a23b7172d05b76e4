import { createContext, useContext } from "react";
import type { Schemas } from "../api/client";

export type Role = Schemas["Role"];

/** Each role includes those before it. */
const ROLES: Role[] = ["viewer", "operator", "admin"];

export interface Scope {
  /** The tenant on screen. */
  tenant: string;
  /** Whether `tenant` comes from the route or the login instead of being the default. */
  tenantChosen: boolean;
  /** The tenant in the top bar. Empty for "All tenants". */
  selectedTenant: string;
  /** Whether the login covers all tenants and the broker itself. */
  isGlobal: boolean;
  /** The caller's role, or `viewer` while the caller's own tenant is suspended. */
  role: Role;
  caller: Schemas["Scope"];
}

export const ScopeContext = createContext<Scope | null>(null);

export function useScope() {
  const scope = useContext(ScopeContext);
  if (!scope) throw new Error("useScope requires a login");
  return scope;
}

/** Whether the login has at least this role. An operation's role is its `x-role` in the OpenAPI document. */
export const useHasRole = (role: Role) => ROLES.indexOf(useScope().role) >= ROLES.indexOf(role);

/** The `tenant` parameter of a list that follows the top bar. Undefined for "All tenants". */
export const useTenantFilter = (): string | undefined => useScope().selectedTenant || undefined;

export const describeTenants = (tenant?: string): string => (tenant ? `tenant ${tenant}` : "all tenants");

/** Tells whether the operator has locked an object against this login, which then gets none of its settings. */
export function useIsLockedOut() {
  const { isGlobal } = useScope();
  return (object?: { locked?: boolean }) => !isGlobal && !!object?.locked;
}
