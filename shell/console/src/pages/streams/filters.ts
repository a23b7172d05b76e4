import { useQuery } from "@tanstack/react-query";
import { ON_DEMAND } from "../../api/cache";
import { api } from "../../api/client";
import { loadPage } from "../../api/paging";
import { useScope } from "../../app/scope";
import { settingOf } from "./declaration";

/** The topic filters of the tenant's streams. Undefined until they are known. */
export function useStreamFilters(): string[] | undefined {
  const path = { tenant: useScope().tenant };
  const { data } = useQuery({
    ...ON_DEMAND,
    gcTime: 0,
    queryKey: ["stream-filters", path],
    queryFn: () => loadPage((query) => api.GET("/tenants/{tenant}/streams", { params: { path, query } }), Infinity),
  });
  return data?.items.map((stream) => settingOf(stream, "filter"));
}

/** A leading wildcard does not match a topic that starts with `$`. */
const differInDollar = (first: string, second: string) => first.startsWith("$") !== second.startsWith("$");

/** Whether `outer` matches every topic that `inner` matches. */
export function covers(outer: string, inner: string): boolean {
  if (differInDollar(outer, inner)) return false;
  const levels = (inner === "#" ? "+/#" : inner).split("/");
  for (const own of outer.split("/")) {
    const other = levels.shift();
    if (own === "#") return true;
    if (other === undefined || other === "#" || (own !== "+" && own !== other)) return false;
  }
  return levels.length === 0;
}

/** Whether any topic matches both filters. */
export function overlap(first: string, second: string): boolean {
  if (differInDollar(first, second)) return false;
  const levels = second.split("/");
  for (const own of first.split("/")) {
    const other = levels.shift();
    if (own === "#" || other === "#") return true;
    if (other === undefined || (own !== "+" && other !== "+" && own !== other)) return false;
  }
  return levels.length === 0 || levels[0] === "#";
}
