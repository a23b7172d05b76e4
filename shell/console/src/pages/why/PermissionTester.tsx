import { Alert, Button, Checkbox, Paper } from "@mantine/core";
import { useMutation } from "@tanstack/react-query";
import { api, bodyOf, type Schemas } from "../../api/client";
import { useScope } from "../../app/scope";
import type { FormValues } from "../../ui/form";
import { Form, FormError, NativeSelect, Textarea, TextInput } from "../../ui/inputs";

function explain(tenant: string, form: FormValues) {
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
  return bodyOf(api.POST("/tenants/{tenant}/explain", { params: { path: { tenant } }, body }));
}

export function PermissionTester() {
  const { tenant } = useScope();
  const { data, error, mutate, reset } = useMutation({ mutationFn: (form: FormValues) => explain(tenant, form) });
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
        {data && (
          <Alert color={data.allowed ? "green" : "red"} title={data.allowed ? "Allowed" : "Denied"}>
            {data.why}
          </Alert>
        )}
      </Form>
    </Paper>
  );
}
