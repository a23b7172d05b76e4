import { useState } from "react";
import type { FormValues } from "../../ui/form";
import { NativeSelect, TextInput } from "../../ui/inputs";
import { ORDERS } from "./order";

export const readOrder = (form: FormValues) =>
  form.text("order") === "level" ? `level:${form.number("level")}` : form.text("order");

export function OrderFields({ initial }: { initial: string }) {
  const [initialOrder, level = "2"] = initial.split(":");
  const [order, setOrder] = useState(initialOrder);
  return (
    <>
      <NativeSelect
        name="order"
        label="Order"
        data={Object.entries(ORDERS).map(([value, label]) => ({ value, label }))}
        value={order}
        onChange={(event) => setOrder(event.target.value)}
      />
      {order === "level" && (
        <TextInput name="level" label="Topic level, from 1" type="number" min={1} defaultValue={level} required />
      )}
    </>
  );
}
