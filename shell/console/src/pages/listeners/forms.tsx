import { Checkbox } from "@mantine/core";
import { useState } from "react";
import { api, ifMatch, type Schemas } from "../../api/client";
import { FormDialog } from "../../ui/dialog";
import { TenantField } from "../../ui/fields";
import type { FormValues } from "../../ui/form";
import { NativeSelect, TextInput } from "../../ui/inputs";
import { readTls, TlsFields } from "./tls";

type Listener = Schemas["ListenerView"];

const ChainField = ({ chain }: { chain?: string[] }) => (
  <TextInput
    name="authenticators"
    label="Authenticators, in order"
    description="Any of certificate, jwt, password and http, separated by commas."
    placeholder="All that are configured"
    defaultValue={chain?.join(", ")}
  />
);

export function ListenerForm() {
  const [tls, setTls] = useState(false);
  const create = (form: FormValues) =>
    api.POST("/listeners", {
      body: {
        name: form.text("name"),
        kind: form.text("kind") as "mqtt" | "ws",
        bind: form.words("bind"),
        port: Number(form.text("port")),
        tenant: form.optional("tenant"),
        max_connections: form.number("max_connections"),
        authenticators: form.words("authenticators"),
        allow_anonymous: form.checked("allow_anonymous"),
        tls: tls ? readTls(form) : undefined,
      },
    });
  return (
    <FormDialog title="New listener" verb="Create" submit={create}>
      <div className="columns">
        <TextInput name="name" label="Name" required data-autofocus />
        <NativeSelect
          name="kind"
          label="Protocol"
          data={[
            { value: "mqtt", label: "MQTT over TCP" },
            { value: "ws", label: "MQTT over WebSocket" },
          ]}
        />
        <TextInput name="bind" label="IP addresses" defaultValue="127.0.0.1" required />
        <TextInput name="port" label="Port" type="number" min={1} max={65535} required />
        <TenantField />
        <TextInput name="max_connections" label="Maximum connections" type="number" min={0} placeholder="No limit" />
      </div>
      <ChainField />
      <Checkbox name="allow_anonymous" label="Allow anonymous clients" />
      <Checkbox label="Use TLS" checked={tls} onChange={() => setTls(!tls)} />
      {tls && <TlsFields />}
    </FormDialog>
  );
}

export function ChainForm({ listener }: { listener: Listener }) {
  const { name, configured_authenticators } = listener;
  return (
    <FormDialog
      title={`Authenticators of ${name}`}
      submit={(form) =>
        api.PUT("/listeners/{name}/authenticators", {
          params: { path: { name } },
          headers: ifMatch(listener),
          body: { authenticators: form.words("authenticators") },
        })
      }
    >
      <ChainField chain={configured_authenticators} />
    </FormDialog>
  );
}
