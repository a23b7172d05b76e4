import { useQuery } from "@tanstack/react-query";
import { api, type Schemas } from "./client";
import { loadPage } from "./paging";

type Tenant = Schemas["TenantView"];

function useTenants<Result>(select: (tenants: Tenant[]) => Result) {
  return useQuery({
    queryKey: ["tenant-names"],
    refetchInterval: 60_000,
    queryFn: () => loadPage((query) => api.GET("/tenants", { params: { query } }), Infinity),
    select: ({ items }) => select(items),
  });
}

const useNamesWhere = (matches: (tenant: Tenant) => boolean) =>
  useTenants((tenants) => tenants.filter(matches).map((tenant) => tenant.name));

export const usePlanOf = (tenant: string) =>
  useTenants((tenants) => tenants.find(({ name }) => name === tenant)?.plan ?? null).data;

/** The routes of a tenant that is being deleted or restored fail. */
export const isServed = (tenant: Tenant) => tenant.state !== "ending" && tenant.state !== "restoring";

/** Names of the served tenants that the caller can see. */
export const useTenantNames = () => useNamesWhere(isServed);

export const useSuspendedTenants = () => new Set(useNamesWhere((tenant) => tenant.state === "suspended").data);
