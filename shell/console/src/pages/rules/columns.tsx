import type { TableProps } from "../../ui/DataTable";
import { formatPairs } from "../../ui/format";
import { Literal, Status } from "../../ui/values";
import type { Rule } from "./ruleList";

function describeConditions({ tenants, users, client_ids, groups, sources, qos, retain, attributes }: Rule) {
  const lists = Object.entries({ tenants, users, client_ids, groups, sources, qos }).map(
    ([name, values]) => values?.length && `${name}: ${values.map((value) => String(value) || '""').join(", ")}`,
  );
  return [...lists, retain != null && `retain: ${retain}`, formatPairs(attributes)].filter(Boolean).join("\n");
}

export const RULE_COLUMNS: TableProps<Rule>["columns"] = {
  Order: (_rule, index) => index + 1,
  Name: (rule) => <Literal>{rule.name}</Literal>,
  Effect: (rule) => <Status color={rule.effect === "allow" ? "green" : "red"}>{rule.effect}</Status>,
  Action: (rule) => rule.action,
  Topics: (rule) => (rule.topics?.length ? <Literal>{rule.topics.join("\n")}</Literal> : "All"),
  Conditions: (rule) => <Literal>{describeConditions(rule)}</Literal>,
};
