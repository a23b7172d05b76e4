import { Group } from "@mantine/core";
import { useQuery } from "@tanstack/react-query";
import type { ReactNode } from "react";
import { api, bodyOf } from "../../api/client";
import { useScope } from "../../app/scope";
import { ErrorAlert, Warning } from "../../ui/alerts";
import { DataTable } from "../../ui/DataTable";
import { ConfirmButton, DialogButton, RowButton } from "../../ui/dialog";
import { Loading, Page } from "../../ui/Page";
import { TabSet } from "../../ui/TabSet";
import { RULE_COLUMNS } from "./columns";
import { DefaultAccess } from "./DefaultAccess";
import { FileRules } from "./FileRules";
import { RuleForm } from "./RuleForm";
import { loadRules, removeRules, replaceRules } from "./ruleList";

function RuleTable({ tenant, footer }: { tenant: string | null; footer: ReactNode }) {
  const { data: list, error } = useQuery({ queryKey: ["rules", tenant], queryFn: () => loadRules(tenant) });
  if (!list) return error ? <ErrorAlert error={error} /> : <Loading />;
  return (
    <>
      <ErrorAlert error={error} />
      {list.empty && (
        <Warning>
          An empty list is stored. Unlike having no rules, this denies by default in{" "}
          {tenant === null ? "every tenant" : `tenant ${tenant}`}.
        </Warning>
      )}
      <Group justify="space-between">
        <DialogButton label="New rule">
          <RuleForm list={list} />
        </DialogButton>
        {list.revision > 0 && (
          <ConfirmButton
            verb={list.rules.length > 0 ? "Delete all rules" : "Delete the empty rule list"}
            subject={tenant === null ? "of the node" : `of tenant ${tenant}`}
            submit={() => removeRules(list)}
          >
            This also ends the default of denying what no rule allows. If no other rules or ACL file apply, clients can
            then use every topic of their tenant.
          </ConfirmButton>
        )}
      </Group>
      <DataTable
        label="Rules"
        items={list.rules}
        empty={list.revision > 0 ? "The list is empty and grants no access." : "No stored rules."}
        columns={RULE_COLUMNS}
        footer={footer}
        actions={(rule, index) => (
          <>
            <RowButton label="Edit">
              <RuleForm list={list} index={index} />
            </RowButton>
            <ConfirmButton
              verb="Delete"
              subject={rule.name}
              submit={() => replaceRules(list, list.rules.toSpliced(index, 1))}
            >
              {list.rules.length === 1 && (
                <Warning>
                  This leaves an empty list, which denies by default. To have no rules, use Delete all rules.
                </Warning>
              )}
              The change applies immediately.
            </ConfirmButton>
          </>
        )}
      />
    </>
  );
}

/** The rules of a tenant, or with `null` of the node. Configured rules take the place of stored ones. */
function AllRules({ tenant }: { tenant: string | null }) {
  const { data, error, isFetched } = useQuery({
    queryKey: ["configured-rules", tenant],
    queryFn: () => bodyOf(api.GET("/configured-rules", { params: { query: { tenant: tenant ?? undefined } } })),
    refetchInterval: false,
  });
  if (!isFetched) return <Loading />;
  const footer = data && <DefaultAccess configured={data} ofNode={tenant === null} />;
  return (
    <>
      <ErrorAlert error={error} />
      {!data?.rules.length && <RuleTable tenant={tenant} footer={footer} />}
      {data && <FileRules configured={data} footer={footer} />}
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
        <TabSet tabs={{ [`Tenant ${tenant}`]: tenantRules, "Node rules": <AllRules tenant={null} /> }} />
      ) : (
        tenantRules
      )}
    </Page>
  );
}
