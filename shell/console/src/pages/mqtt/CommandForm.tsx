import { Button, Checkbox, Group, Stack } from "@mantine/core";
import { useMutation } from "@tanstack/react-query";
import { api, bodyOf } from "../../api/client";
import { useScope } from "../../app/scope";
import { Dialog } from "../../ui/dialog";
import type { FormValues } from "../../ui/form";
import { Form, FormError, Textarea, TextInput } from "../../ui/inputs";
import { Note } from "../../ui/Page";
import { fromBase64, Payload } from "../../ui/Payload";
import { Literal } from "../../ui/values";

/** Stays open after a reply, so that the command can be changed and sent again. */
export function CommandForm() {
  const { tenant } = useScope();
  const request = useMutation({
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
  const reply = request.data;
  return (
    <Dialog title="Send a command">
      <Form submit={request.mutate} error={request.error}>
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
          <Button type="submit" loading={request.isPending}>
            Send
          </Button>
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
