import { Divider } from "@mantine/core";
import { Warning } from "../../ui/alerts";
import { FormDialog } from "../../ui/dialog";
import { toLines, type FormValues } from "../../ui/form";
import { formatPairs } from "../../ui/format";
import { NativeSelect, Textarea, TextInput } from "../../ui/inputs";
import type { Rule, RuleList } from "./ruleList";

const ACTIONS: Record<Rule["action"], string> = {
  all: "all",
  publish: "publish",
  subscribe: "subscribe (and receive)",
  receive: "receive",
  "subscribe-pattern": "subscribe-pattern (within a filter)",
  "subscribe-literal": "subscribe-literal (exactly a filter)",
};

const RETAIN_CHOICES = [
  { value: "", label: "Either" },
  { value: "true", label: "Set" },
  { value: "false", label: "Not set" },
];

function readRule(form: FormValues, initial?: Rule): Rule {
  return {
    name: form.text("name"),
    effect: form.text("effect") as Rule["effect"],
    action: form.text("action") as Rule["action"],
    topics: form.lines("topics", initial?.topics),
    users: form.lines("users", initial?.users),
    client_ids: form.lines("client_ids", initial?.client_ids),
    groups: form.lines("groups", initial?.groups),
    sources: form.lines("sources", initial?.sources),
    tenants: form.lines("tenants", initial?.tenants),
    attributes: form.pairs("attributes", initial?.attributes),
    qos: form.words("qos").map(Number),
    retain: form.text("retain") ? form.text("retain") === "true" : undefined,
  };
}

/** Edits the rule at `index`, or adds one. */
export function RuleForm({ list, index = list.rules.length }: { list: RuleList; index?: number }) {
  const rule = list.rules[index];
  const others = list.rules.toSpliced(index, 1);
  const positions = [...others.map(({ name }) => `Before ${name}`), "Last"].map((label, position) => ({
    label,
    value: String(position),
  }));
  return (
    <FormDialog
      title={rule ? `Edit ${rule.name}` : "New rule"}
      submit={(form) => list.replace(others.toSpliced(Number(form.text("position")), 0, readRule(form, rule)))}
    >
      {!list.isStored && !list.planRules && (
        <Warning>Once there are rules, anything that no rule allows is denied by default, in {list.reach}.</Warning>
      )}
      <div className="columns">
        <TextInput name="name" label="Name" defaultValue={rule?.name} required data-autofocus />
        <NativeSelect name="position" label="Position" data={positions} defaultValue={index} />
        <NativeSelect name="effect" label="Effect" data={["allow", "deny"]} defaultValue={rule?.effect} />
        <NativeSelect
          name="action"
          label="Action"
          data={Object.entries(ACTIONS).map(([value, label]) => ({ value, label }))}
          defaultValue={rule?.action}
        />
      </div>
      <Textarea
        name="topics"
        label="Topic filters"
        description="One per line. %c is the client ID and %u the user name."
        placeholder="All topics"
        defaultValue={toLines(rule?.topics)}
      />
      <Divider label="Optional conditions, one value per line" />
      <div className="columns">
        <Textarea
          name="users"
          label="Users"
          placeholder={'"" matches anonymous clients'}
          defaultValue={toLines(rule?.users)}
        />
        <Textarea name="client_ids" label="Client IDs" defaultValue={toLines(rule?.client_ids)} />
        <Textarea name="groups" label="Groups" defaultValue={toLines(rule?.groups)} />
        <Textarea name="sources" label="Source networks" defaultValue={toLines(rule?.sources)} />
        <TextInput
          name="qos"
          label="QoS levels, such as 0, 1"
          pattern="[012, ]*"
          defaultValue={rule?.qos?.join(", ")}
        />
        <NativeSelect
          name="retain"
          label="Retain flag"
          data={RETAIN_CHOICES}
          defaultValue={String(rule?.retain ?? "")}
        />
        <Textarea
          name="attributes"
          label="Attributes"
          placeholder="name=pattern"
          defaultValue={formatPairs(rule?.attributes)}
        />
        {list.ofNode && <Textarea name="tenants" label="Tenants" defaultValue={toLines(rule?.tenants)} />}
      </div>
    </FormDialog>
  );
}
