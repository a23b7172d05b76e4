import { api, type Schemas } from "../../api/client";
import { useScope } from "../../app/scope";
import type { TableProps } from "../../ui/DataTable";
import { yesNo } from "../../ui/format";
import { PagedTable } from "../../ui/PagedTable";
import { ConnectionState } from "../../ui/values";
import { ClientLink } from "../clients/ClientLink";
import { SubscriptionFilter } from "../groups/GroupLink";

const RETAIN_HANDLING = ["Always", "If new", "Never"];

export const SUBSCRIPTION_COLUMNS: TableProps<Schemas["SubscriptionView"]>["columns"] = {
  "Topic filter": (subscription) => <SubscriptionFilter filter={subscription.filter} />,
  QoS: (subscription) => subscription.qos,
  "No Local": (subscription) => yesNo(subscription.no_local),
  "Retain As Published": (subscription) => yesNo(subscription.retain_as_published),
  "Send retained": (subscription) => RETAIN_HANDLING[subscription.retain_handling],
};

export function SubscriberTable(filters: { topic?: string; search?: string }) {
  const { tenant } = useScope();
  return (
    <PagedTable<Schemas["Ranked_SubscriberView"]["items"][number]>
      onDemand
      label="Subscribers"
      empty="No subscriptions found."
      inputs={[tenant, filters]}
      load={(page) =>
        api.GET("/tenants/{tenant}/subscribers", {
          params: { path: { tenant }, query: { ...page, ...filters, internal: false } },
        })
      }
      columns={{
        "Client ID": ({ client }) => <ClientLink client={client} />,
        State: ({ connected, node }) => (
          <>
            <ConnectionState connected={connected} /> {node}
          </>
        ),
        ...SUBSCRIPTION_COLUMNS,
      }}
    />
  );
}
