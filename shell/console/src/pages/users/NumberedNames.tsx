// Inputs for a batch of users with numbered names, and the CSV that creates them.
import { Checkbox } from "@mantine/core";
import type { FormValues } from "../../ui/form";
import { formatCount } from "../../ui/format";
import { TextInput } from "../../ui/inputs";

const MAX_COUNT = 10_000;

const quote = (cell: string): string => `"${cell.replaceAll('"', '""')}"`;

export function numberedCsv(form: FormValues): string {
  const first = form.text("first");
  const shared = [form.text("groups"), form.checked("own_client_id") ? "%u" : ""];
  const rows = Array.from({ length: form.number("count") ?? 0 }, (_, index) => {
    const name = form.text("prefix") + String(Number(first) + index).padStart(first.length, "0");
    return [name, ...shared].map(quote).join(",");
  });
  return ["name,groups,client_id", ...rows].join("\n");
}

export function NumberedNames() {
  return (
    <>
      <div className="columns">
        <TextInput
          name="prefix"
          label="Name prefix"
          description="A number is appended."
          placeholder="sensor-"
          required
          data-autofocus
        />
        <TextInput
          name="count"
          type="number"
          label="Count"
          description={`Up to ${formatCount(MAX_COUNT)}.`}
          min={1}
          max={MAX_COUNT}
          required
        />
        <TextInput
          name="first"
          label="First number"
          description="Leading zeros set the width."
          inputMode="numeric"
          pattern="\d{1,15}"
          defaultValue="00001"
          required
        />
        <TextInput name="groups" label="Groups" description="Separated by commas, for conditions in rules." />
      </div>
      <Checkbox
        name="own_client_id"
        label="Require the user name as the client ID"
        description="Otherwise a device can connect with another's client ID."
        defaultChecked
      />
    </>
  );
}
