import { Group } from "@mantine/core";
import { useQuery } from "@tanstack/react-query";
import type { ReactNode } from "react";
import { api, bodyOf } from "../../api/client";
import { usePlanOf } from "../../api/tenants";
import { useScope } from "../../app/scope";
import { ErrorAlert } from "../../ui/alerts";
import { DataTable } from "../../ui/DataTable";
import { Heading, Loading, Page } from "../../ui/Page";
import { PageTabs } from "../../ui/tabs";
import { Locked } from "../../ui/values";
import { PlanLink } from "../plans/PlanLink";
import { RULE_COLUMNS } from "./columns";
import { DefaultAccess } from "./DefaultAccess";
import { AclFiles, FileRules } from "./FileRules";
import { loadNodeRules, loadTenantRules, type Rule } from "./ruleList";
import { RuleTable } from "./RuleTable";

function PlanRules({ rules, footer }: { rules: Rule[]; footer: ReactNode }) {
  const plan = usePlanOf(useScope().tenant);
  return (
    <>
      <Group gap="xs">
        <Heading>
          Then the rules of{" "}
          {plan ? (
            <>
              plan <PlanLink name={plan} tab="Rules" />
            </>
          ) : (
            "the plan"
          )}
        </Heading>
        <Locked by="Plan" />
      </Group>
      <DataTable
        label="Plan rules"
        empty="The plan's list is empty, so anything that no rule allows is denied by default."
        items={rules}
        columns={RULE_COLUMNS}
        footer={footer}
      />
    </>
  );
}

/** The rules of a tenant, or with `null` of the node. Configured rules take the place of stored ones. */
function AllRules({ tenant }: { tenant: string | null }) {
  const {
    data: configured,
    error,
    isFetched,
  } = useQuery({
    queryKey: ["configured-rules", tenant],
    queryFn: () => bodyOf(api.GET("/configured-rules", { params: { query: { tenant: tenant ?? undefined } } })),
    refetchInterval: false,
  });
  const stored = useQuery({
    queryKey: ["rules", tenant],
    queryFn: () => (tenant === null ? loadNodeRules() : loadTenantRules(tenant)),
  });
  if (!isFetched || !stored.isFetched) return <Loading />;
  const list = stored.data;
  const footer = configured && <DefaultAccess configured={configured} ofNode={tenant === null} />;
  const ownFooter = list?.planRules?.length ? undefined : footer;
  return (
    <>
      <ErrorAlert error={error ?? stored.error} />
      {configured?.rules.length ? (
        <FileRules rules={configured.rules} footer={ownFooter} />
      ) : (
        list && <RuleTable list={list} footer={ownFooter} />
      )}
      {list?.planRules && <PlanRules rules={list.planRules} footer={footer} />}
      {configured && <AclFiles files={configured.acl_files} />}
    </>
  );
}

export function Rules() {
  const { tenant, isGlobal } = useScope();
  const tenantRules = <AllRules tenant={tenant} />;
  return (
    <Page
      title="Rules"
      summary="The first matching rule decides. Node rules apply to all tenants and are evaluated first."
    >
      {isGlobal ? (
        <PageTabs tabs={{ [`Tenant ${tenant}`]: tenantRules, "Node rules": <AllRules tenant={null} /> }} />
      ) : (
        tenantRules
      )}
    </Page>
  );
}
