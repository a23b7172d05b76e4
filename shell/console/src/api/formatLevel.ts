import { useQuery } from "@tanstack/react-query";
import { useHasRole, useScope } from "../app/scope";
import { api, bodyOf, hasCode } from "./client";

/** The format level that each feature needs, as in the broker's calls of `require_format_level`. */
const REQUIRED_LEVELS = {
  "Declared groups": 4,
  "Identity settings": 4,
  "Presence messages": 4,
  Streams: 4,
  "Authorization services": 5,
  Erasures: 5,
  "Password rotations": 5,
  "Sparkplug certificates": 5,
  Enrollments: 7,
  Plans: 7,
  Receipts: 7,
  Services: 7,
  "Shared connectors": 7,
};

export type Feature = keyof typeof REQUIRED_LEVELS;

const POLL_INTERVAL_MS = 15_000;

async function loadLevels() {
  try {
    const cluster = await bodyOf(api.GET("/cluster"));
    const supported = cluster.supported_format_level;
    return { usable: Math.min(cluster.format_level, supported), supported };
  } catch (error) {
    if (hasCode(error, "no_cluster")) return { usable: Infinity, supported: Infinity };
    throw error;
  }
}

/**
 * Why the cluster would refuse to set up `feature`, and what to do. Undefined if it would not, or if its level is
 * unknown.
 */
export function useUpgradeHint(feature?: Feature): string | undefined {
  const { isGlobal, caller } = useScope();
  const isAdmin = useHasRole("admin");
  const enabled = isGlobal && isAdmin && feature !== undefined;
  const required = feature ? REQUIRED_LEVELS[feature] : 0;
  const { data, isSuccess } = useQuery({
    enabled,
    queryKey: ["format-level"],
    queryFn: loadLevels,
    // The request waits for every node, so saving a form must not repeat it. A level never falls.
    staleTime: "static",
    refetchInterval: ({ state }) => (state.data && state.data.usable >= required ? false : POLL_INTERVAL_MS),
  });
  if (!isGlobal && isAdmin && (caller.format_level ?? Infinity) < required) {
    return `${feature} need format level ${required}. Ask the broker's operator to upgrade the cluster.`;
  }
  if (!enabled || !isSuccess || data.usable >= required) return undefined;
  const steps = data.supported >= required ? "Run" : "Upgrade every edge, then run";
  return `${feature} need format level ${required}, but the cluster is at level ${data.usable}. ${steps} "mast cluster upgrade".`;
}
