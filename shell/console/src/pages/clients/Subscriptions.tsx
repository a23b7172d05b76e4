import { api, type Schemas } from "../../api/client";
import { useScope } from "../../app/scope";
import type { TableProps } from "../../ui/DataTable";
import { yesNo } from "../../ui/format";
import { Page } from "../../ui/Page";
import { PagedTable } from "../../ui/PagedTable";
import { Literal } from "../../ui/values";
import { ClientLink } from "./ClientLink";

const RETAIN_HANDLING = ["Always", "If new", "Never"];

export const SUBSCRIPTION_COLUMNS: TableProps<Schemas["SubscriptionView"]>["columns"] = {
  "Topic filter": (subscription) => <Literal>{subscription.filter}</Literal>,
  QoS: (subscription) => subscription.qos,
  "No Local": (subscription) => yesNo(subscription.no_local),
  "Retain As Published": (subscription) => yesNo(subscription.retain_as_published),
  "Send retained": (subscription) => RETAIN_HANDLING[subscription.retain_handling],
};

export function Subscriptions() {
  const { tenant } = useScope();
  return (
    <Page title="Subscriptions" summary={`All subscriptions of tenant ${tenant}, grouped by client.`}>
      <PagedTable
        label="Subscriptions"
        empty="No client has a subscription."
        inputs={[tenant]}
        load={(query) => api.GET("/tenants/{tenant}/subscriptions", { params: { path: { tenant }, query } })}
        columns={{ "Client ID": ({ client }) => <ClientLink client={client} />, ...SUBSCRIPTION_COLUMNS }}
      />
    </Page>
  );
}
