// The broker keeps no history, so the console samples a tenant's counters while the overview is open.
import { useQuery } from "@tanstack/react-query";
import { cache } from "../../api/cache";
import { api, bodyOf, type Schemas } from "../../api/client";

const SAMPLE_INTERVAL_MS = 2000;
const HISTORY_SECONDS = 600;

export type Sample = Schemas["Usage"] & { seconds: number; dropped: number; missing?: string[] };

export function useSamples(tenant: string) {
  return useQuery({
    queryKey: ["samples", tenant],
    refetchInterval: SAMPLE_INTERVAL_MS,
    async queryFn({ queryKey }): Promise<Sample[]> {
      const path = { tenant };
      const [usage, drops] = await Promise.all([
        bodyOf(api.GET("/tenants/{tenant}/usage", { params: { path } })),
        bodyOf(api.GET("/tenants/{tenant}/drops", { params: { path, query: { limit: 1 } } })),
      ]);
      const seconds = Date.now() / 1000;
      const dropped = Object.values(drops.totals).reduce((sum, count) => sum + count, 0);
      const earlier = cache.getQueryData<Sample[]>(queryKey) ?? [];
      return [
        ...earlier.filter((sample) => sample.seconds > seconds - HISTORY_SECONDS),
        { ...usage, seconds, dropped },
      ];
    },
  });
}

/** A counter's increase per second. Null, a gap in the chart, if a node restarted or did not respond. */
export function rateOf(counter: "published" | "delivered" | "dropped") {
  return (sample: Sample, previous?: Sample) => {
    if (!previous || previous.missing?.length || sample.missing?.length) return null;
    const rate = (sample[counter] - previous[counter]) / (sample.seconds - previous.seconds);
    return Number.isFinite(rate) && rate >= 0 ? rate : null;
  };
}
