import { chosen, type Menu } from "../../ui/UrlChoice";
import type { Connector } from "./types";

export const STATE_MENU: Menu<Connector["state"] | "failing" | ""> = {
  label: "State",
  param: "state",
  options: [
    { value: "", label: "Any state" },
    { value: "failing", label: "Failing" },
    { value: "connected", label: "Connected" },
    { value: "connecting", label: "Connecting" },
    { value: "retrying", label: "Retrying" },
    { value: "standby", label: "Standby" },
    { value: "disabled", label: "Disabled" },
  ],
};

/** The query parameters that the lists of all connectors and of a shared connector's tenants have in common. */
export function readFilters(params: URLSearchParams) {
  const search = params.get("search") ?? undefined;
  const state = chosen(STATE_MENU, params).value;
  return state === "failing" ? { search, failing: true } : { search, state: state || undefined };
}
