import { connectorSubscription, type Operation } from "../../api/nodeRules";

/** The filter on this broker. An inbound route has none. */
function localFilter(route: string): string[] {
  const words = [...route.matchAll(/"([^"]*)"|[^ \t]+/g)].map(([word, quoted]) => quoted ?? word);
  const [pattern = "", direction = "", , prefix = ""] = words;
  return direction.toLowerCase() === "in" ? [] : [prefix + pattern];
}

const listOf = (value: unknown) => [value ?? []].flat().map(String);

/** The subscriptions that a connector needs in order to start. The broker checks those of a shared one, and warns. */
export function subscriptionsOf(tenant: string | null, name: string, settings: Record<string, unknown>): Operation[] {
  const filters = listOf(settings.topics).flatMap(localFilter);
  if (listOf(settings.events).length > 0) filters.push("$SYS-events");
  return tenant && name ? filters.map((filter) => connectorSubscription(tenant, name, filter)) : [];
}
