import { useQuery } from "@tanstack/react-query";
import { api } from "./client";
import { loadPage } from "./paging";

/** Names of the tenants that the caller can see, except those being deleted. */
export function useTenantNames() {
  return useQuery({
    queryKey: ["tenant-names"],
    refetchInterval: 60_000,
    async queryFn() {
      const { items } = await loadPage((query) => api.GET("/tenants", { params: { query } }), Infinity);
      return items.filter((tenant) => tenant.state === "serving").map((tenant) => tenant.name);
    },
  });
}
