import { Anchor } from "@mantine/core";
import { useQuery } from "@tanstack/react-query";
import { api, bodyOf, hasCode } from "../../api/client";
import { href } from "../../app/route";
import { ErrorAlert, Warning } from "../../ui/alerts";
import { DialogButton, FormDialog } from "../../ui/dialog";
import { formatCount } from "../../ui/format";
import { TextInput } from "../../ui/inputs";
import { Loading, Note, Page } from "../../ui/Page";
import { SettingSwitch } from "../../ui/SettingSwitch";
import { PageTabs } from "../../ui/tabs";
import { Facts } from "../../ui/values";
import { PRESENCE_TEXT } from "../Presence";
import { RECEIPTS_TEXT } from "../Receipts";
import type { RuleList } from "../rules/ruleList";
import { RuleTable } from "../rules/RuleTable";
import { PlanGroups, PlanStreams } from "./declarations";
import { changePlan, planKey, type Plan } from "./plan";
import { PlanLimits } from "./PlanLimits";
import { useChosenTenant } from "./PlanLink";

/** For each request, the broker checks all the plan's tenants for conflicts. */
const POLL_INTERVAL_MS = 30_000;

function Rules({ plan }: { plan: Plan }) {
  const list: RuleList = {
    rules: plan.rules ?? [],
    isStored: plan.rules != null,
    ofNode: false,
    owner: `plan ${plan.name}`,
    reach: `every tenant of plan ${plan.name}`,
    replace: (rules) => changePlan(plan, { rules }),
    remove: () => changePlan(plan, { rules: null }),
  };
  return (
    <>
      <Note>These rules follow each tenant's own. Put mandatory rules into the node rules.</Note>
      <RuleTable list={list} />
    </>
  );
}

const SWITCH_TEXTS = { presence: PRESENCE_TEXT, receipts: RECEIPTS_TEXT };

const PlanSwitch = ({ plan, setting }: { plan: Plan; setting: keyof typeof SWITCH_TEXTS }) => (
  <>
    <Note>If this is off, a tenant can still turn {setting} on for itself.</Note>
    <SettingSwitch
      {...SWITCH_TEXTS[setting]}
      enabled={plan[setting]}
      save={(enabled) =>
        api.PATCH("/plans/{name}", { params: { path: { name: plan.name } }, body: { [setting]: enabled } })
      }
      queryKey={planKey(plan.name)}
    />
  </>
);

const EditDescription = ({ plan }: { plan: Plan }) => (
  <DialogButton label="Edit description" variant="default">
    <FormDialog
      title={`Edit ${plan.name}`}
      submit={(form) => changePlan(plan, { description: form.text("description") })}
    >
      <TextInput name="description" label="Description" defaultValue={plan.description} data-autofocus />
    </FormDialog>
  </DialogButton>
);

export function PlanDetail({ name }: { name: string }) {
  const chosenTenant = useChosenTenant();
  const { data, error, isFetched } = useQuery({
    queryKey: planKey(name),
    queryFn: () => bodyOf(api.GET("/plans/{name}", { params: { path: { name } } })),
    refetchInterval: POLL_INTERVAL_MS,
  });
  const isGone = hasCode(error, "missing");
  const plan = isGone ? undefined : data;
  return (
    <Page
      title={name}
      summary={
        <Anchor inherit href={href("plans", chosenTenant)}>
          ← All plans
        </Anchor>
      }
      actions={plan && <EditDescription plan={plan} />}
    >
      {isGone ? <Warning>This plan does not exist.</Warning> : <ErrorAlert error={error} />}
      {!isFetched && <Loading />}
      {plan && (
        <>
          {plan.warnings?.map((warning) => (
            <Warning key={warning}>{warning}</Warning>
          ))}
          <Facts facts={{ Tenants: formatCount(plan.tenants), Description: plan.description || "–" }} />
          <PageTabs
            tabs={{
              Limits: <PlanLimits plan={plan} />,
              Rules: <Rules plan={plan} />,
              Streams: <PlanStreams plan={plan} />,
              Groups: <PlanGroups plan={plan} />,
              Presence: <PlanSwitch plan={plan} setting="presence" />,
              Receipts: <PlanSwitch plan={plan} setting="receipts" />,
            }}
          />
        </>
      )}
    </Page>
  );
}
