import { Checkbox } from "@mantine/core";
import { api } from "../../api/client";
import { groupSubscription } from "../../api/nodeRules";
import { useScope } from "../../app/scope";
import { FormDialog } from "../../ui/dialog";
import type { FormValues } from "../../ui/form";
import { TextInput } from "../../ui/inputs";
import { Note } from "../../ui/Page";
import {
  NameAndFilter,
  readName,
  saveDeclaration,
  settingOf,
  type Declaration,
  type SaveInPlan,
} from "../streams/declaration";
import { OrderFields, readOrder } from "./OrderFields";

interface Props {
  group?: Declaration;
  name?: string;
  filter?: string;
  saveInPlan?: SaveInPlan;
}

/** Edits `group`, or declares one for which `name` and `filter` are suggested. */
export function GroupForm({ group, saveInPlan, ...suggested }: Props) {
  const { tenant } = useScope();
  const input = (name: string) => ({ name, defaultValue: settingOf(group, name) });
  function save(form: FormValues) {
    const settings = {
      filter: form.text("filter"),
      order: readOrder(form),
      single_active: form.checked("single_active"),
      max_messages: form.number("max_messages"),
      max_size: form.optional("max_size"),
      ack_timeout: form.optional("ack_timeout"),
    };
    if (saveInPlan) return saveInPlan(readName(form), settings);
    return saveDeclaration(form, group, (name, headers) =>
      api.PUT("/tenants/{tenant}/groups/{name}", { params: { path: { tenant, name } }, headers, body: { settings } }),
    );
  }
  const operations = (form: FormValues) =>
    form.text("name") && !saveInPlan ? [groupSubscription(tenant, form.text("name"), form.text("filter"))] : [];
  return (
    <FormDialog title={group ? `Edit ${group.name}` : "New group"} submit={save} operations={operations}>
      <div className="columns">
        <NameAndFilter former={group} {...suggested} />
        <OrderFields initial={settingOf(group, "order") || "none"} />
        <TextInput label="Acknowledgement timeout" placeholder="30s" {...input("ack_timeout")} />
        <TextInput label="Maximum messages" type="number" min={1} placeholder="1000000" {...input("max_messages")} />
        <TextInput label="Maximum size" placeholder="1GiB" {...input("max_size")} />
      </div>
      <Checkbox
        name="single_active"
        label="Single active member"
        description="One member receives all messages in order. The others stand by."
        defaultChecked={group?.settings.single_active === true}
      />
      <Note>
        Members subscribe to $share/NAME/FILTER. Beyond a maximum, the oldest messages are dropped. The filter cannot be
        changed later.
        {saveInPlan && " This applies to every tenant of the plan."}
      </Note>
    </FormDialog>
  );
}
