import { Checkbox } from "@mantine/core";
import { FormDialog } from "../../ui/dialog";
import { NativeSelect, TextInput } from "../../ui/inputs";
import { finite, labelOf, type Limit, type LimitKind } from "./limitText";

type Setting = LimitKind & Partial<Pick<Limit, "value" | "observe" | "node_default">>;

/** These divide resources between tenants, so they have no hits to observe. */
const SHARES = ["weight", "reserved_memory", "reserved_storage"];

const CHOICES: Record<string, string[]> = { "true or false": ["Not allowed", "Allowed"], "0, 1 or 2": ["0", "1", "2"] };
const INPUT_LABELS: Record<string, string> = {
  bytes: "Value in bytes",
  "bytes per second": "Value in bytes per second",
  "per second": "Value per second",
  time: "Value in seconds",
};

function ValueField({ limit }: { limit: Setting }) {
  const value = finite(limit.value);
  const choices = CHOICES[limit.unit]?.map((label, index) => ({ label, value: String(index) }));
  const props = {
    name: "value",
    label: INPUT_LABELS[limit.unit] ?? "Value",
    description: `The configuration file and the command line call this limit ${limit.name}.`,
    required: true,
  };
  if (choices)
    return <NativeSelect {...props} data={choices} defaultValue={value ?? limit.node_default ?? 0} data-autofocus />;
  return <TextInput {...props} type="number" min={0} defaultValue={value} data-autofocus />;
}

interface Props {
  limit: Setting;
  save: (change: { value: number; observe: boolean }) => Promise<unknown>;
}

/** Sets a limit of a tenant or a plan. */
export function LimitForm({ limit, save }: Props) {
  return (
    <FormDialog
      title={labelOf(limit)}
      submit={(form) => save({ value: Number(form.text("value")), observe: form.checked("observe") })}
    >
      <ValueField limit={limit} />
      {!SHARES.includes(limit.name) && (
        <Checkbox
          name="observe"
          label="Observe only"
          description="Count hits without enforcing the limit."
          defaultChecked={limit.observe}
        />
      )}
    </FormDialog>
  );
}
