import { createContext, useContext } from "react";

interface Scope {
  /** The tenant on screen. */
  tenant: string;
  /** Whether the token covers all tenants and the broker itself. */
  isGlobal: boolean;
}

export const ScopeContext = createContext<Scope>({ tenant: "", isGlobal: false });
export const useScope = () => useContext(ScopeContext);
