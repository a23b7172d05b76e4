import { useQuery } from "@tanstack/react-query";
import { api, type Schemas } from "./client";
import { loadPage } from "./paging";

function useNamesWhere(matches: (tenant: Schemas["TenantView"]) => boolean) {
  return useQuery({
    queryKey: ["tenant-names"],
    refetchInterval: 60_000,
    queryFn: () => loadPage((query) => api.GET("/tenants", { params: { query } }), Infinity),
    select: ({ items }) => items.filter(matches).map((tenant) => tenant.name),
  });
}

/** Names of the tenants that the caller can see, except those being deleted. */
export const useTenantNames = () => useNamesWhere((tenant) => tenant.state !== "ending");

export const useSuspendedTenants = () => new Set(useNamesWhere((tenant) => tenant.state === "suspended").data);
