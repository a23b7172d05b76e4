import { Alert, Button, Checkbox, Paper } from "@mantine/core";
import { useMutation } from "@tanstack/react-query";
import { api, bodyOf, type Schemas } from "../../api/client";
import { useScope } from "../../app/scope";
import type { FormValues } from "../../ui/form";
import { Form, FormError, NativeSelect, Textarea, TextInput } from "../../ui/inputs";
import { findRefusal } from "./loginCheck";
import { findMissingFields } from "./missingFields";

async function explain(tenant: string, isGlobal: boolean, form: FormValues) {
  // Clients log in as TENANT:NAME, but rules see only the name.
  const user = form.optional("user");
  const prefix = `${tenant}:`;
  const body = {
    action: form.text("action") as Schemas["ExplainRequest"]["action"],
    topic: form.text("topic"),
    user: user?.startsWith(prefix) ? user.slice(prefix.length) : user,
    client_id: form.optional("client_id"),
    source: form.optional("source"),
    qos: form.number("qos"),
    retain: form.checked("retain"),
    groups: form.text("groups") ? form.lines("groups") : undefined,
    attributes: form.text("attributes") ? form.pairs("attributes") : undefined,
  };
  const verdict = await bodyOf(api.POST("/tenants/{tenant}/explain", { params: { path: { tenant } }, body }));
  const [refusal, missing] = await Promise.all([findRefusal(tenant, body), findMissingFields(tenant, isGlobal, body)]);
  return { ...verdict, refusal, missing };
}

function Verdict({ allowed, why, refusal, missing }: Awaited<ReturnType<typeof explain>>) {
  const decision = allowed ? "Allowed" : "Denied";
  const isCertain = missing.length === 0;
  const color = isCertain ? (allowed ? "green" : "red") : "yellow";
  return (
    <Alert className="wrap" color={refusal ? "red" : color} title={refusal ? "The login would fail" : decision}>
      <div>{refusal}</div>
      {refusal ? `After a login, this would be ${decision.toLowerCase()}: ${why}` : why}
      {missing.map((label) => (
        <div key={label}>
          <b>{label}</b> is empty, but a rule depends on it. Fill it in, because the result may differ.
        </div>
      ))}
    </Alert>
  );
}

export function PermissionTester() {
  const { tenant, isGlobal } = useScope();
  const { data, error, mutate, reset } = useMutation({
    mutationFn: (form: FormValues) => explain(tenant, isGlobal, form),
  });
  return (
    <Paper withBorder p="lg" maw={780}>
      <Form submit={mutate} error={error} onChange={reset}>
        <div className="columns">
          <NativeSelect name="action" label="Action" data={["publish", "subscribe", "receive"]} />
          <TextInput name="topic" label="Topic" required />
          <TextInput name="user" label="User" placeholder="Anonymous" />
          <TextInput name="client_id" label="Client ID" />
          <TextInput name="source" label="IP address" />
          <NativeSelect name="qos" label="QoS" data={["0", "1", "2"]} />
          <Textarea name="groups" label="Groups" description="One per line. Default: the user's." />
          <Textarea name="attributes" label="Attributes" description="One name=value per line. Default: the user's." />
        </div>
        <Checkbox name="retain" label="Retained publish" />
        <Button type="submit" mr="auto">
          Test
        </Button>
        <FormError />
        {data && <Verdict {...data} />}
      </Form>
    </Paper>
  );
}
