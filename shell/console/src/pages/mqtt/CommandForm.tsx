import { Checkbox, Group, Stack } from "@mantine/core";
import { api, bodyOf } from "../../api/client";
import { useConsoleClient, type Operation } from "../../api/nodeRules";
import { useScope } from "../../app/scope";
import { Dialog } from "../../ui/dialog";
import type { FormValues } from "../../ui/form";
import { Form, FormError, SubmitButton, Textarea, TextInput } from "../../ui/inputs";
import { Note } from "../../ui/Page";
import { fromBase64, Payload } from "../../ui/Payload";
import { useSubmit } from "../../ui/useSubmit";
import { Literal } from "../../ui/values";

/** Stays open after a reply, so that the command can be changed and sent again. */
export function CommandForm() {
  const { tenant } = useScope();
  const request = useSubmit({
    mutationFn(form: FormValues) {
      const query = { timeout: form.number("timeout"), uncorrelated: form.checked("uncorrelated") };
      const body = {
        topic: form.text("topic"),
        payload: form.text("payload"),
        response_topic: form.optional("response_topic"),
      };
      return bodyOf(api.POST("/tenants/{tenant}/request", { params: { path: { tenant }, query }, body }));
    },
  });
  const client = useConsoleClient();
  function operations(form: FormValues): Operation[] {
    const topic = form.text("topic");
    if (!topic) return [];
    return [
      { ...client, action: "publish", topic, qos: 1 },
      { ...client, action: "subscribe", topic: form.optional("response_topic") ?? `${topic}/reply`, qos: 1 },
    ];
  }
  const reply = request.data;
  return (
    <Dialog title="Send a command">
      <Form submit={request.submit} error={request.error} operations={operations}>
        <TextInput name="topic" label="Command topic" placeholder="dev/sensor-1/cmd" required data-autofocus />
        <Textarea
          name="payload"
          label="Payload"
          resize="vertical"
          spellCheck={false}
          classNames={{ input: "literal" }}
        />
        <div className="columns">
          <TextInput name="response_topic" label="Response topic" placeholder="The command topic, then /reply" />
          <TextInput name="timeout" label="Timeout in seconds" type="number" min={1} max={25} placeholder="10" />
        </div>
        <Checkbox name="uncorrelated" label="Accept a reply without Correlation Data, as from an MQTT 3 device" />
        <Group>
          <SubmitButton loading={request.isPending}>Send</SubmitButton>
          <div role="status">
            {request.isPending && <Note>Waiting for the reply…</Note>}
            {reply && (
              <Note>
                Reply received on <Literal>{reply.topic}</Literal>
              </Note>
            )}
          </div>
        </Group>
        <FormError />
      </Form>
      {reply && (
        <Stack role="region" aria-label="Reply">
          <Payload bytes={fromBase64(reply.payload)} size={atob(reply.payload).length} />
        </Stack>
      )}
    </Dialog>
  );
}
