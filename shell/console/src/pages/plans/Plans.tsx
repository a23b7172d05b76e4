import { Anchor } from "@mantine/core";
import { api, ifMatch } from "../../api/client";
import { href, useRoute } from "../../app/route";
import { ConfirmButton, DialogButton, FormDialog } from "../../ui/dialog";
import { formatCount } from "../../ui/format";
import { TextInput } from "../../ui/inputs";
import { Page } from "../../ui/Page";
import { PagedTable } from "../../ui/PagedTable";
import type { Plan } from "./plan";
import { PlanDetail } from "./PlanDetail";
import { useChosenTenant } from "./PlanLink";

function describeSettings({ limits, rules, streams, groups, presence, receipts }: Plan) {
  const count = (size: number, noun: string) => size > 0 && `${formatCount(size)} ${noun}${size === 1 ? "" : "s"}`;
  const parts = [
    count(Object.keys(limits).length, "limit"),
    rules && (count(rules.length, "rule") || "an empty rule list"),
    count(Object.keys(streams).length, "stream"),
    count(Object.keys(groups).length, "group"),
    presence && "presence",
    receipts && "receipts",
  ];
  return parts.filter(Boolean).join(", ") || "–";
}

const CreatePlan = () => (
  <FormDialog
    title="New plan"
    verb="Create"
    submit={(form) => api.POST("/plans", { body: { name: form.text("name"), description: form.text("description") } })}
  >
    <TextInput name="name" label="Name" description="Up to 64 letters, digits, _ and -." required data-autofocus />
    <TextInput name="description" label="Description" />
  </FormDialog>
);

const DeletePlan = ({ plan }: { plan: Plan }) => (
  <ConfirmButton
    verb="Delete"
    subject={plan.name}
    submit={() => api.DELETE("/plans/{name}", { params: { path: { name: plan.name } }, headers: ifMatch(plan) })}
  >
    Its settings are permanently deleted. A plan that has tenants cannot be deleted.
  </ConfirmButton>
);

export function Plans() {
  const chosenTenant = useChosenTenant();
  const name = useRoute().params.get("plan");
  if (name) return <PlanDetail key={name} name={name} />;
  return (
    <Page
      title="Plans"
      summary="A plan defines limits, rules, presence, receipts, streams and groups once, for any number of tenants."
      actions={
        <DialogButton label="New plan">
          <CreatePlan />
        </DialogButton>
      }
    >
      <PagedTable
        label="Plans"
        empty="No plans."
        load={(query) => api.GET("/plans", { params: { query } })}
        rowKey={(plan) => plan.name}
        columns={{
          Name: (plan) => (
            <Anchor inherit fw={600} href={href("plans", { ...chosenTenant, plan: plan.name })}>
              {plan.name}
            </Anchor>
          ),
          Description: (plan) => plan.description || "–",
          Tenants: (plan) => formatCount(plan.tenants),
          Settings: describeSettings,
        }}
        actions={(plan) => <DeletePlan plan={plan} />}
      />
    </Page>
  );
}
