import { useQuery } from "@tanstack/react-query";
import { cache } from "../../api/cache";
import { api, bodyOf, type Schemas } from "../../api/client";

const POLL_INTERVAL_MS = 3000;
/** Live samples cover this period. The broker's coarser history covers the time before it, and pauses. */
const LIVE_SPAN_MS = 60_000;

export type Sample = Schemas["Sample"] & { missing?: string[] | null };

/** The counters of a tenant, or of all tenants. */
export function useSamples(tenant?: string) {
  return useQuery({
    queryKey: ["samples", tenant],
    refetchInterval: POLL_INTERVAL_MS,
    async queryFn({ queryKey }) {
      const { now, history, missing, version, unrouted } = await bodyOf(
        api.GET("/overview", { params: { query: { tenant } } }),
      );
      const earlier = cache.getQueryData<{ live: Sample[] }>(queryKey)?.live ?? [];
      // Samples less than a second apart would give erratic rates.
      const live = [
        ...earlier.filter(({ at }) => at > now.at - LIVE_SPAN_MS && at < now.at - 1000),
        { ...now, missing },
      ];
      const gaps = history.filter(({ at }) => live.every((sample) => Math.abs(sample.at - at) > POLL_INTERVAL_MS));
      const samples: Sample[] = [...gaps, ...live].sort((a, b) => a.at - b.at);
      return { live, samples, version, unrouted };
    },
  });
}

/** A counter's increase per second: 0 across a restart, and a gap in the chart where other edges responded. */
export function rateOf(counter: "published" | "delivered" | "dropped") {
  return (sample: Sample, previous?: Sample) => {
    if (!previous || String(previous.missing ?? "") !== String(sample.missing ?? "")) return null;
    return Math.max(0, (1000 * (sample[counter] - previous[counter])) / (sample.at - previous.at));
  };
}
