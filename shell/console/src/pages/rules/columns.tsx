import type { TableProps } from "../../ui/DataTable";
import { pairLines } from "../../ui/format";
import { Literal, Literals, Status } from "../../ui/values";
import type { Rule } from "./ruleList";

function describeConditions({ tenants, users, client_ids, groups, sources, qos, retain, attributes }: Rule) {
  const lists = Object.entries({ tenants, users, client_ids, groups, sources, qos }).map(
    ([name, values]) => values?.length && `${name}: ${values.map((value) => String(value) || '""').join(", ")}`,
  );
  return [...lists, retain != null && `retain: ${retain}`, ...pairLines(attributes)].filter(
    (line) => typeof line === "string",
  );
}

export const RULE_COLUMNS: TableProps<Rule>["columns"] = {
  Order: (_rule, index) => index + 1,
  Name: (rule) => <Literal>{rule.name}</Literal>,
  Effect: (rule) => <Status color={rule.effect === "allow" ? "green" : "red"}>{rule.effect}</Status>,
  Action: (rule) => rule.action,
  Topics: (rule) => (rule.topics?.length ? <Literals values={rule.topics} /> : "All"),
  Conditions: (rule) => <Literals values={describeConditions(rule)} />,
};
