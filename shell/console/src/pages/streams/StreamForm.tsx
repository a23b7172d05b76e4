import { Checkbox } from "@mantine/core";
import { api } from "../../api/client";
import { useScope } from "../../app/scope";
import { FormDialog } from "../../ui/dialog";
import type { FormValues } from "../../ui/form";
import { TextInput } from "../../ui/inputs";
import { Note } from "../../ui/Page";
import { NameAndFilter, readName, saveDeclaration, settingOf, type Declaration, type SaveInPlan } from "./declaration";

interface Props {
  stream?: Declaration;
  filter?: string;
  saveInPlan?: SaveInPlan;
}

/** Edits `stream`, or creates one for which `filter` is suggested. */
export function StreamForm({ stream, filter, saveInPlan }: Props) {
  const { tenant } = useScope();
  function save(form: FormValues) {
    const settings = {
      filter: form.text("filter"),
      keep: form.optional("keep"),
      max_size: form.optional("max_size"),
      keep_qos0: form.checked("keep_qos0"),
    };
    if (saveInPlan) return saveInPlan(readName(form), settings);
    return saveDeclaration(form, stream, (name, headers) =>
      api.PUT("/tenants/{tenant}/streams/{name}", { params: { path: { tenant, name } }, headers, body: { settings } }),
    );
  }
  return (
    <FormDialog title={stream ? `Edit ${stream.name}` : "New stream"} submit={save}>
      <div className="columns">
        <NameAndFilter former={stream} name={filter?.match(/[\w-]{1,64}/)?.[0]} filter={filter} />
        <TextInput name="keep" label="Keep for" placeholder="7d" defaultValue={settingOf(stream, "keep")} />
        <TextInput
          name="max_size"
          label="Maximum size"
          placeholder="1GiB"
          defaultValue={settingOf(stream, "max_size")}
        />
      </div>
      <Checkbox
        name="keep_qos0"
        label="Keep QoS 0 messages too"
        defaultChecked={stream?.settings.keep_qos0 !== false}
      />
      <Note>
        {stream
          ? "If a lower limit would delete messages, you are asked first. The filter cannot be changed."
          : "The history starts now. The filter cannot be changed later, or overlap that of another stream."}
        {saveInPlan && " This applies to every tenant of the plan."}
      </Note>
    </FormDialog>
  );
}
