import { Checkbox } from "@mantine/core";
import { fieldError } from "../../api/client";
import { FormDialog } from "../../ui/dialog";
import type { FormValues } from "../../ui/form";
import { NativeSelect, TextInput } from "../../ui/inputs";
import { DURATION, formatQuantity, readQuantity, SIZE, type Quantity } from "../../ui/quantity";
import { finite, labelOf, type Limit, type LimitKind } from "./limitText";

type Setting = LimitKind & Partial<Pick<Limit, "value" | "observe" | "node_default">>;

/** These divide resources between tenants, so they have no hits to observe. */
const SHARES = ["weight", "reserved_memory", "reserved_storage"];

const CHOICES: Record<string, string[]> = { "true or false": ["Not allowed", "Allowed"], "0, 1 or 2": ["0", "1", "2"] };
const QUANTITIES: Record<string, Quantity> = { bytes: SIZE, "bytes per second": SIZE, time: DURATION };

function ValueField({ limit }: { limit: Setting }) {
  const value = finite(limit.value);
  const choices = CHOICES[limit.unit]?.map((label, index) => ({ label, value: String(index) }));
  const quantity = QUANTITIES[limit.unit];
  const props = {
    name: "value",
    label: limit.unit.endsWith("per second") ? "Value per second" : "Value",
    description: quantity && `For example ${quantity.examples}.`,
    required: true,
  };
  if (choices)
    return <NativeSelect {...props} data={choices} defaultValue={value ?? limit.node_default ?? 0} data-autofocus />;
  if (quantity) return <TextInput {...props} defaultValue={formatQuantity(quantity, value)} data-autofocus />;
  return <TextInput {...props} type="number" min={0} defaultValue={value} data-autofocus />;
}

function readValue({ unit }: Setting, form: FormValues) {
  const quantity = QUANTITIES[unit];
  const value = quantity ? readQuantity(quantity, form, "value") : form.number("value");
  if (value === undefined) throw fieldError("value", "Enter a value.");
  return value;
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
      submit={(form) => save({ value: readValue(limit, form), observe: form.checked("observe") })}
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
