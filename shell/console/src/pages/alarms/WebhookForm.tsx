import { useState } from "react";
import { connectorSubscription } from "../../api/nodeRules";
import { useTenantNames } from "../../api/tenants";
import { useScope } from "../../app/scope";
import { Dialog, DialogButton, FormDialog } from "../../ui/dialog";
import type { FormValues } from "../../ui/form";
import { NativeSelect, TextInput } from "../../ui/inputs";
import { Note } from "../../ui/Page";
import { PageLink } from "../../ui/PageLink";
import { Literal } from "../../ui/values";
import { CHATS, guessChat } from "../connectors/chats";
import { checkSchemes } from "../connectors/ConnectorForm";
import { ConnectionTest } from "../connectors/dialogs";
import { createConnector } from "../connectors/requests";

const ALARM_TOPIC = "$SYS-alarms";
const FORMATS = [
  { value: "raw", label: "Other webhook (JSON)" },
  ...Object.entries(CHATS).map(([value, { label }]) => ({ value, label })),
];

export function WebhookForm() {
  const { tenant: current, isGlobal } = useScope();
  const tenants = useTenantNames().data ?? [current];
  const [guessed, setGuessed] = useState<string>();
  const [selected, setSelected] = useState<string>();
  const format = selected ?? guessed ?? "raw";
  const tenantOf = (form: FormValues) => form.optional("tenant") ?? current;
  const operations = (form: FormValues) => [connectorSubscription(tenantOf(form), form.text("name"), ALARM_TOPIC)];

  async function create(form: FormValues) {
    const tenant = tenantOf(form);
    const name = form.text("name");
    const url = [form.text("url").trim()];
    checkSchemes("http", url);
    const connector = await createConnector({ tenant, name }, { url, format, topics: [ALARM_TOPIC] });
    return (
      <Dialog title="Webhook created">
        <span>
          Connector <Literal>{name}</Literal> sends the alarms that are raised or cleared from now on. Test or change it
          under{" "}
          <PageLink page="connectors" params={{ tenant }}>
            Connectors
          </PageLink>
          .
        </span>
        <DialogButton label="Send a test message" mr="auto">
          <ConnectionTest tenant={tenant} connector={connector} />
        </DialogButton>
      </Dialog>
    );
  }

  return (
    <FormDialog title="Send alarms to a chat or webhook" verb="Create" submit={create} operations={operations}>
      <TextInput
        name="url"
        label="URL"
        description="Receives one message for each raised or cleared alarm."
        placeholder="https://chat.example.com/hooks/KEY"
        required
        data-autofocus
        onChange={(event) => setGuessed(guessChat(event.target.value))}
      />
      <NativeSelect
        name="format"
        label="Service"
        data={FORMATS}
        value={format}
        onChange={(event) => setSelected(event.target.value)}
      />
      <div className="columns">
        {isGlobal && <NativeSelect name="tenant" label="Tenant" data={tenants} defaultValue={current} />}
        <TextInput name="name" label="Connector name" defaultValue="alarms" required />
      </div>
      <Note>
        A tenant receives its own alarms. Those of the nodes, the cluster and other tenants go to the tenant named in{" "}
        <Literal>alarms.tenant</Literal> in the configuration file, or to the only tenant.
      </Note>
    </FormDialog>
  );
}
