import { api, type Routes, type Schemas } from "../../api/client";
import type { PageLoader } from "../../api/paging";

export type Client = Schemas["Ranked_ClientView"]["items"][number];
export type Filters = NonNullable<Routes["/tenants/{tenant}/clients"]["get"]["parameters"]["query"]>;

export function searchClients(tenant: string, filters: Filters): PageLoader<Client> {
  return (page) =>
    api.GET("/tenants/{tenant}/clients", {
      params: { path: { tenant }, query: { ...filters, ...page, internal: false } },
    });
}
