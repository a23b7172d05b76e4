import { Box } from "@mantine/core";
import { api, bodyOf, fieldError, hasCode, ifMatch, type Schemas } from "../../api/client";
import { CopyButton } from "../../ui/CopyButton";
import { Dialog, FormDialog } from "../../ui/dialog";
import { toLines, type FormValues } from "../../ui/form";
import { Textarea, TextInput } from "../../ui/inputs";
import { Note } from "../../ui/Page";
import { CodeBlock, Literal } from "../../ui/values";
import { KeyField } from "../connectors/KeyField";
import { SELECTOR } from "../connectors/keys";
import { OrderFields, readOrder } from "../groups/OrderFields";

export type Service = Schemas["ServiceView"];

const GRANTS = [
  { name: "topics", label: "Queued topics", description: "Their messages wait in each tenant for the service." },
  { name: "publish", label: "May publish to", description: "Empty: it cannot publish." },
  { name: "subscribe", label: "May also subscribe to", description: "These subscriptions end with the connection." },
] as const;

export function Secret({ title, service: { name, secret } }: { title: string; service: Service }) {
  return (
    <Dialog hasSecret title={title}>
      Save this secret now. It cannot be shown again.
      <CodeBlock>{secret ?? ""}</CodeBlock>
      <CopyButton value={secret ?? ""} />
      <span>
        It is the password of the user <Literal>{`_global:${name}`}</Literal>, and a token for publishing over HTTP.
      </span>
    </Dialog>
  );
}

/** Edits `service`, or creates one. */
export function ServiceForm({ service }: { service?: Service }) {
  async function save(form: FormValues) {
    const body = {
      tenants: form.words("tenants"),
      plans: form.words("plans"),
      ...Object.fromEntries(GRANTS.map(({ name }) => [name, form.lines(name, service?.[name])])),
      order: readOrder(form),
      max_messages: form.number("max_messages"),
      max_size: form.optional("max_size"),
      ack_timeout: form.optional("ack_timeout"),
    };
    const params = { path: { name: service?.name ?? form.text("name") } };
    // Revision 0 keeps the request from replacing a service.
    const headers = ifMatch(service ?? { revision: 0 });
    try {
      const saved = await bodyOf(api.PUT("/services/{name}", { params, headers, body }));
      return service ? null : <Secret title="Service created" service={saved} />;
    } catch (error) {
      const isTaken = !service && (hasCode(error, "changed_meanwhile") || hasCode(error, "owned_by_file"));
      throw isTaken ? fieldError("name", "A service with this name already exists.") : error;
    }
  }
  return (
    <FormDialog
      title={service ? `Edit ${service.name}` : "New service"}
      verb={service ? "Save" : "Create"}
      submit={save}
    >
      {!service && (
        <TextInput name="name" label="Name" description="Up to 64 letters, digits, _ and -." required data-autofocus />
      )}
      <div className="columns">
        {SELECTOR.map((key) => (
          <KeyField key={key.name} of={key} settings={service ?? {}} />
        ))}
      </div>
      <Note>Enter one topic filter per line, without the tenant. The service sees each topic as TENANT/topic.</Note>
      {GRANTS.map((grant) => (
        <Textarea
          key={grant.name}
          {...grant}
          defaultValue={toLines(service?.[grant.name])}
          classNames={{ input: "literal" }}
          resize="vertical"
          spellCheck={false}
        />
      ))}
      <details className="advanced">
        <summary>Advanced</summary>
        <Box className="columns" mt="sm">
          <OrderFields initial={service?.order ?? "topic"} />
          <TextInput
            name="ack_timeout"
            label="Acknowledgement timeout"
            placeholder="30s"
            defaultValue={service?.ack_timeout}
          />
          <TextInput
            name="max_messages"
            label="Maximum messages per tenant and filter"
            type="number"
            min={1}
            placeholder="1000000"
            defaultValue={service?.max_messages}
          />
          <TextInput
            name="max_size"
            label="Maximum size per tenant and filter"
            placeholder="1GiB"
            defaultValue={service?.max_size}
          />
        </Box>
      </details>
      {service && (
        <Note>
          If you remove a tenant or a queued topic, the service still gets its backlog, but no later message. Changes to
          the filters or the timeout disconnect the replicas.
        </Note>
      )}
    </FormDialog>
  );
}
