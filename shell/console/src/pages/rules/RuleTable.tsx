import { Group } from "@mantine/core";
import type { ReactNode } from "react";
import { Warning } from "../../ui/alerts";
import { DataTable } from "../../ui/DataTable";
import { ConfirmButton, DialogButton, RowButton } from "../../ui/dialog";
import { RULE_COLUMNS } from "./columns";
import { RuleForm } from "./RuleForm";
import type { RuleList } from "./ruleList";

/** A list of rules with the buttons that change it. */
export function RuleTable({ list, footer }: { list: RuleList; footer?: ReactNode }) {
  return (
    <>
      {list.isStored && list.rules.length === 0 && (
        <Warning>An empty list is stored. Unlike having no rules, this denies by default in {list.reach}.</Warning>
      )}
      <Group justify="space-between">
        <DialogButton label="New rule">
          <RuleForm list={list} />
        </DialogButton>
        {list.isStored && (
          <ConfirmButton
            verb={list.rules.length > 0 ? "Delete all rules" : "Delete the empty rule list"}
            subject={`of ${list.owner}`}
            submit={list.remove}
          >
            {list.planRules
              ? "The rules of the tenant's plan still apply."
              : "This also ends the default of denying what no rule allows. If no other rules or ACL file apply, clients can then use every topic of their tenant."}
          </ConfirmButton>
        )}
      </Group>
      <DataTable
        label="Rules"
        items={list.rules}
        empty={list.isStored ? "The list is empty and grants no access." : "No stored rules."}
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
              submit={() => list.replace(list.rules.toSpliced(index, 1))}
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
