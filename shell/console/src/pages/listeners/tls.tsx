// A listener's TLS settings: their inputs, the form that edits them, and the read-only view.
import { Checkbox } from "@mantine/core";
import { useState } from "react";
import { api, ifMatch, type Schemas } from "../../api/client";
import { Warning } from "../../ui/alerts";
import { Dialog, FormDialog } from "../../ui/dialog";
import type { FormValues } from "../../ui/form";
import { yesNo } from "../../ui/format";
import { NativeSelect, Textarea, TextInput } from "../../ui/inputs";
import { formatQuantity, readQuantity, SIZE } from "../../ui/quantity";
import { Facts, Literal, Status } from "../../ui/values";

type Tls = Schemas["TlsView"];

interface Props {
  listener: Schemas["ListenerView"];
  tls: Tls;
}

const USER_NAMES = { none: "Not from the certificate", cn: "Common name", san: "First alternative name" };

/** Without `tls`, the inputs are those of a new listener. */
export function TlsFields({ tls }: { tls?: Tls }) {
  const [hasCa, setHasCa] = useState(Boolean(tls?.client_ca));
  // Adding a CA proposes the requirement, as in the configuration file.
  const [required, setRequired] = useState(tls?.client_ca ? tls.require_client_cert : true);
  const description = `PEM text, or the path of a file on the broker.${tls ? " Leave it empty to keep the current one." : ""}`;
  return (
    <>
      <Textarea
        name="cert"
        label="Certificate chain"
        description={description}
        placeholder={tls && (tls.cert ?? "Uploaded")}
        required={!tls}
      />
      <Textarea
        name="key"
        label="Private key"
        description={description}
        placeholder={tls && (tls.key ?? "Uploaded")}
        spellCheck={false}
        required={!tls}
      />
      <div className="columns">
        <TextInput
          name="client_ca"
          label="Client CA file"
          defaultValue={tls?.client_ca ?? ""}
          onChange={(event) => setHasCa(event.target.value !== "")}
        />
        <TextInput name="crl" label="Revocation list file" defaultValue={tls?.crl ?? ""} />
        <NativeSelect
          name="username_from"
          label="User name"
          defaultValue={tls?.username_from}
          data={Object.entries(USER_NAMES).map(([value, label]) => ({ value, label }))}
        />
        <TextInput
          name="max_record_size"
          label="Maximum record size"
          placeholder="16 KiB"
          defaultValue={formatQuantity(SIZE, tls?.max_record_size)}
        />
      </div>
      <Checkbox
        name="require_client_cert"
        label="Require a client certificate"
        disabled={!hasCa}
        checked={hasCa && required}
        onChange={() => setRequired(!required)}
      />
      {hasCa && !required && <Warning>Clients without a certificate can still connect.</Warning>}
      <Checkbox
        name="allow_v1_client_certs"
        label="Accept X.509 v1 client certificates"
        defaultChecked={tls?.allow_v1_client_certs}
      />
      <Checkbox name="alpn" label="Refuse clients that offer only other ALPN protocols" defaultChecked={tls?.alpn} />
    </>
  );
}

/** An empty certificate or key is left out, which keeps it. Any other empty input clears its setting. */
export function readTls(form: FormValues): Schemas["ListenerTls"] {
  function pemOrPath(name: string) {
    const text = form.text(name).trim();
    return text ? { [text.includes("-----BEGIN") ? `${name}_pem` : name]: text } : {};
  }
  return {
    ...pemOrPath("cert"),
    ...pemOrPath("key"),
    client_ca: form.optional("client_ca") ?? null,
    crl: form.optional("crl") ?? null,
    require_client_cert: form.checked("require_client_cert"),
    username_from: form.text("username_from") as Tls["username_from"],
    alpn: form.checked("alpn"),
    max_record_size: readQuantity(SIZE, form, "max_record_size") ?? null,
    allow_v1_client_certs: form.checked("allow_v1_client_certs"),
  };
}

export function TlsForm({ listener, tls }: Props) {
  const { name } = listener;
  return (
    <FormDialog
      title={`TLS settings of ${name}`}
      submit={(form) =>
        api.PATCH("/listeners/{name}", {
          params: { path: { name } },
          headers: ifMatch(listener),
          body: { tls: readTls(form) },
        })
      }
    >
      <TlsFields tls={tls} />
    </FormDialog>
  );
}

export function ClientCertificates({ tls }: { tls?: Tls | null }) {
  if (!tls?.client_ca) return "Not requested";
  return tls.require_client_cert ? "Required" : <Status color="yellow">Optional</Status>;
}

export function TlsDetails({ listener, tls }: Props) {
  const file = (path: string | null | undefined, otherwise: string) => (path ? <Literal>{path}</Literal> : otherwise);
  return (
    <Dialog title={`TLS settings of ${listener.name}`}>
      {listener.warnings.map((warning) => (
        <Warning key={warning}>{warning}</Warning>
      ))}
      <Facts
        facts={{
          "Certificate chain": file(tls.cert, "Uploaded"),
          "Private key": file(tls.key, "Uploaded"),
          "Client CA file": file(tls.client_ca, "None"),
          "Revocation list file": file(tls.crl, "None"),
          "Client certificate": <ClientCertificates tls={tls} />,
          "User name": USER_NAMES[tls.username_from],
          "X.509 v1 client certificates": yesNo(tls.allow_v1_client_certs),
          "Refuses other ALPN protocols": yesNo(tls.alpn),
          "Maximum record size": formatQuantity(SIZE, tls.max_record_size),
        }}
      />
    </Dialog>
  );
}
