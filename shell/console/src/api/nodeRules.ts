// Finds out in advance whether the node rules deny an MQTT operation that a button would cause.
import { useQuery } from "@tanstack/react-query";
import { useScope } from "../app/scope";
import { ON_DEMAND } from "./cache";
import { api, bodyOf, type Schemas } from "./client";

const TYPING_PAUSE_MS = 250;

/** An operation of one of the broker's own clients. They are superusers, so only the node rules apply. */
export interface Operation extends Pick<Schemas["ExplainRequest"], "topic" | "user" | "client_id" | "qos" | "retain"> {
  tenant: string;
  action: "publish" | "subscribe";
}

/** The client that acts for this login. As in the broker, the default ID stands for a random one. */
export function useConsoleClient(clientId = "console-") {
  const { tenant, caller } = useScope();
  return { tenant, user: `console:${caller.who}`, client_id: clientId };
}

export function connectorSubscription(tenant: string, name: string, filter: string): Operation {
  return { tenant, user: "$connector", client_id: `$connector/${name}`, action: "subscribe", topic: filter, qos: 1 };
}

/** The subscription that keeps a declared group alive. */
export const groupSubscription = (tenant: string, name: string, filter: string) =>
  connectorSubscription(tenant, `$group/${name}`, filter);

/** Checks run one after another, because the broker limits a tenant's concurrent requests. */
let previousCheck: Promise<unknown> = Promise.resolve();

/** Resolves to undefined if the check fails, which is not a denial. */
function explain({ tenant, ...question }: Operation, signal: AbortSignal) {
  const check = previousCheck
    .then(() => {
      signal.throwIfAborted();
      const body = { ...question, superuser: true };
      return bodyOf(api.POST("/tenants/{tenant}/explain", { params: { path: { tenant } }, body }));
    })
    .catch(() => undefined);
  previousCheck = check;
  return check;
}

function describeDenial({ action, topic, user }: Operation, why: string): string {
  if (action === "publish" && topic.startsWith("$SYS")) return `Publishing to ${topic} is denied: ${why}.`;
  const verb = action === "publish" ? "Publishing" : "Subscribing";
  return `${verb} to ${topic} is denied by ${why}. An admin of all tenants can allow it for user ${user} in the node rules.`;
}

async function firstDenial(operations: Operation[], signal: AbortSignal): Promise<string | null> {
  for (const operation of operations.filter(({ topic }) => topic)) {
    const verdict = await explain(operation, signal);
    if (verdict?.allowed === false) return describeDenial(operation, verdict.why);
  }
  return null;
}

/** Why one of `operations` is denied, and what to do. It does not poll, so each row of a list can use it. */
export function useDenial(operations: Operation[]): string | undefined {
  const { data } = useQuery({
    ...ON_DEMAND,
    gcTime: 0,
    enabled: operations.length > 0,
    queryKey: ["denial", operations],
    queryFn: ({ signal }) => firstDenial(operations, signal),
  });
  return data ?? undefined;
}

/** Like `useDenial`, but waits for a pause in typing and follows changes to the rules. */
export function useFormDenial(operations: Operation[]): string | undefined {
  const { data } = useQuery({
    gcTime: 0,
    // A saved form closes without waiting for another check.
    staleTime: "static",
    enabled: operations.length > 0,
    queryKey: ["form-denial", operations],
    async queryFn({ signal }) {
      await new Promise((resolve) => setTimeout(resolve, TYPING_PAUSE_MS));
      return firstDenial(operations, signal);
    },
  });
  return data ?? undefined;
}
