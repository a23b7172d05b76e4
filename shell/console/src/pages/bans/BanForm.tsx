import { useState } from "react";
import { api } from "../../api/client";
import { useScope } from "../../app/scope";
import { Warning } from "../../ui/alerts";
import { FormDialog } from "../../ui/dialog";
import { ExpiryField, TenantField } from "../../ui/fields";
import type { FormValues } from "../../ui/form";
import { NativeSelect, TextInput } from "../../ui/inputs";

const KINDS = [
  { value: "client_id", label: "Client ID (* matches any text)" },
  { value: "user", label: "User" },
  { value: "address", label: "IP address or network" },
];

const create = (form: FormValues) =>
  api.POST("/bans", {
    body: {
      [form.text("kind")]: form.text(form.text("kind")),
      tenant: form.optional("tenant"),
      reason: form.text("reason"),
      expires_in: form.number("expires_in"),
    },
  });

export function BanForm({ client }: { client?: string }) {
  const { selectedTenant } = useScope();
  const [kind, setKind] = useState("client_id");
  return (
    <FormDialog danger title="New ban" verb="Ban" submit={create}>
      {client?.includes("*") && <Warning>This client ID contains *, so the ban can also match other clients.</Warning>}
      <div className="columns">
        <NativeSelect name="kind" label="Match by" data={KINDS} onChange={(event) => setKind(event.target.value)} />
        <TextInput name={kind} label="Value" defaultValue={client} required data-autofocus />
        <TenantField initial={selectedTenant} />
        <ExpiryField />
      </div>
      <TextInput name="reason" label="Reason" />
    </FormDialog>
  );
}
