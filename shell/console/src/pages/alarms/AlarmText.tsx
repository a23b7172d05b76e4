import type { Schemas } from "../../api/client";
import { PageLink } from "../../ui/PageLink";
import { HOLD_TEXT, isHold } from "../connectors/hold";
import { sharedName } from "../connectors/requests";
import { SharedLink } from "../connectors/SharedLink";

type Alarm = Schemas["AlarmView"];

/** The page that explains each kind of alarm. */
const PAGE_BY_KIND: Record<string, string> = {
  certificate: "listeners",
  crl: "listeners",
  tls: "listeners",
  listener: "listeners",
  limit: "limits",
  connector: "connectors",
  cluster: "cluster",
  disk: "usage",
  storage: "usage",
  memory: "clients",
  backup: "settings",
  restore: "tenants",
  erasure: "erasures",
  health: "settings",
};

/** An alarm's message, with a link to the page that explains it. */
export function AlarmText({ alarm: { kind, subject, message, tenant } }: { alarm: Alarm }) {
  if (isHold({ kind, subject })) {
    return (
      <div className="wrap">
        {HOLD_TEXT}. <PageLink page="all-connectors">See all connectors</PageLink>
      </div>
    );
  }
  // A tenant's certificates belong to its identity, and its logins cannot open the listeners.
  const page = tenant && PAGE_BY_KIND[kind] === "listeners" ? "identity" : PAGE_BY_KIND[kind];
  const params = { ...(tenant && { tenant }), ...(kind === "memory" && { sort: "backlog" }) };
  // The messages of limits and connectors name their subject.
  const text = kind === "limit" || kind === "connector" ? message : `${subject}: ${message}`;
  const shared = kind === "connector" && !tenant && sharedName(subject);
  return (
    <div className="wrap">
      {text}.{" "}
      {shared ? (
        <SharedLink name={shared}>See the connector</SharedLink>
      ) : (
        page && (
          <PageLink page={page} params={params}>
            See {page}
          </PageLink>
        )
      )}
    </div>
  );
}
