import { Checkbox } from "@mantine/core";
import { useState } from "react";
import { api, ifMatch, type Schemas } from "../../api/client";
import { Warning } from "../../ui/alerts";
import { FormDialog } from "../../ui/dialog";
import { TenantField } from "../../ui/fields";
import type { FormValues } from "../../ui/form";
import { NativeSelect, Textarea, TextInput } from "../../ui/inputs";

type Listener = Schemas["ListenerView"];

function TlsFields() {
  return (
    <>
      <Textarea
        name="cert"
        label="Certificate chain"
        description="PEM text, or the path of a file on the broker."
        required
      />
      <Textarea
        name="key"
        label="Private key"
        description="PEM text, or the path of a file on the broker."
        spellCheck={false}
        required
      />
      <div className="columns">
        <TextInput name="client_ca" label="Client CA file" />
        <TextInput name="crl" label="Revocation list file" />
      </div>
      <Checkbox name="require_client_cert" label="Require a client certificate" />
    </>
  );
}

function readTls(form: FormValues) {
  const pemOrPath = (name: string) =>
    form.text(name).includes("-----BEGIN") ? { [`${name}_pem`]: form.text(name) } : { [name]: form.text(name).trim() };
  return {
    ...pemOrPath("cert"),
    ...pemOrPath("key"),
    client_ca: form.optional("client_ca"),
    crl: form.optional("crl"),
    require_client_cert: form.checked("require_client_cert"),
  };
}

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
  const { name, authenticators } = listener;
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
      <ChainField chain={authenticators} />
    </FormDialog>
  );
}

export function CertificateForm({ listener }: { listener: Listener }) {
  const { name } = listener;
  return (
    <FormDialog
      title={`Replace the certificate of ${name}`}
      submit={(form) =>
        api.PUT("/listeners/{name}/certificate", {
          params: { path: { name } },
          headers: ifMatch(listener),
          body: readTls(form),
        })
      }
    >
      <Warning>
        This replaces all TLS settings. If the listener verifies client certificates, enter those settings again.
      </Warning>
      <TlsFields />
    </FormDialog>
  );
}
