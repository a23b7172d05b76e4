import { useTenantNames } from "../../api/tenants";
import { useScope } from "../../app/scope";
import { Warning } from "../../ui/alerts";
import { Dialog, FormDialog } from "../../ui/dialog";
import type { FormValues } from "../../ui/form";
import { NativeSelect, TextInput } from "../../ui/inputs";
import { Note } from "../../ui/Page";
import { PageLink } from "../../ui/PageLink";
import { Literal } from "../../ui/values";
import { checkSchemes, createConnector } from "../connectors/ConnectorForm";

export function WebhookForm() {
  const { tenant: current, isGlobal } = useScope();
  const tenants = useTenantNames().data ?? [current];

  async function create(form: FormValues) {
    const tenant = form.optional("tenant") ?? current;
    const name = form.text("name");
    const url = [form.text("url").trim()];
    checkSchemes("http", url);
    const { warnings } = await createConnector(tenant, name, { url, format: "raw", topics: ["$SYS-alarms"] });
    return (
      <Dialog title="Webhook created">
        {warnings?.map((warning) => (
          <Warning key={warning}>{warning}</Warning>
        ))}
        <span>
          Connector <Literal>{name}</Literal> sends the alarms that are raised or cleared from now on. Test or change it
          under{" "}
          <PageLink page="connectors" params={{ tenant }}>
            Connectors
          </PageLink>
          .
        </span>
      </Dialog>
    );
  }

  return (
    <FormDialog title="Send alarms to a webhook" verb="Create" submit={create}>
      <TextInput
        name="url"
        label="URL"
        description="Receives one JSON request for each raised or cleared alarm."
        placeholder="https://chat.example.com/hooks/KEY"
        required
        data-autofocus
      />
      <div className="columns">
        {isGlobal && <NativeSelect name="tenant" label="Tenant" data={tenants} defaultValue={current} />}
        <TextInput name="name" label="Connector name" defaultValue="alarms" required />
      </div>
      <Note>
        A tenant receives its own alarms. Those of the nodes, the cluster and other tenants reach only the tenant named
        in <Literal>alarms.tenant</Literal> in the configuration file.
      </Note>
    </FormDialog>
  );
}
