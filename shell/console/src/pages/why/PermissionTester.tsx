import { Alert, Button, Checkbox, NativeSelect, Paper, Stack, Textarea, TextInput } from "@mantine/core";
import { useMutation } from "@tanstack/react-query";
import { api, bodyOf, type Schemas } from "../../api/client";
import { useScope } from "../../app/scope";
import { ErrorAlert } from "../../ui/alerts";
import { submitHandler, type FormValues } from "../../ui/form";

function explain(tenant: string, form: FormValues) {
  const body = {
    action: form.text("action") as Schemas["Question"]["action"],
    topic: form.text("topic"),
    user: form.optional("user"),
    client_id: form.optional("client_id"),
    source: form.optional("source"),
    qos: form.number("qos"),
    retain: form.checked("retain"),
    groups: form.lines("groups"),
    attributes: form.text("attributes") ? form.pairs("attributes") : undefined,
  };
  return bodyOf(api.POST("/tenants/{tenant}/explain", { params: { path: { tenant } }, body }));
}

export function PermissionTester() {
  const { tenant } = useScope();
  const { data, error, mutate, reset } = useMutation({ mutationFn: (form: FormValues) => explain(tenant, form) });
  return (
    <Paper withBorder p="lg" maw={780}>
      <form onSubmit={submitHandler(mutate)} onChange={reset}>
        <Stack>
          <div className="columns">
            <NativeSelect name="action" label="Action" data={["publish", "subscribe", "receive"]} />
            <TextInput name="topic" label="Topic" required />
            <TextInput name="user" label="User" placeholder="Anonymous" />
            <TextInput name="client_id" label="Client ID" />
            <TextInput name="source" label="IP address" />
            <NativeSelect name="qos" label="QoS" data={["0", "1", "2"]} />
            <Textarea name="groups" label="Groups" description="One per line." />
            <Textarea
              name="attributes"
              label="Attributes"
              description="One name=value per line. Default: the user's."
            />
          </div>
          <Checkbox name="retain" label="Retained publish" />
          <Button type="submit" mr="auto">
            Test
          </Button>
          <ErrorAlert error={error} />
          {data && (
            <Alert color={data.allowed ? "green" : "red"} title={data.allowed ? "Allowed" : "Denied"}>
              {data.why}
            </Alert>
          )}
        </Stack>
      </form>
    </Paper>
  );
}
