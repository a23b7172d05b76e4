// Shows what a connector would send for a sample message. It can sit inside the connector form, so it is not a form
// itself, and its inputs have no names that could collide with settings.
import { Button, Group, Stack, Textarea, TextInput } from "@mantine/core";
import { useMutation } from "@tanstack/react-query";
import { useEffect, useRef, useState, type ChangeEvent, type KeyboardEvent, type ReactNode } from "react";
import { ErrorAlert } from "../../ui/alerts";
import { FormValues } from "../../ui/form";
import { Note } from "../../ui/Page";
import { PreviewResult } from "./PreviewResult";
import { previewConnector, type ConnectorId } from "./requests";
import type { Connector, ConnectorType } from "./types";

interface Props extends ConnectorId {
  type: ConnectorType;
  /** Reads the unsaved changes from the enclosing form. Default: the stored settings are used. */
  readChanges?: (form: FormValues) => Connector["settings"];
}

export function Preview({ tenant, name, type, readChanges }: Props): ReactNode {
  const button = useRef<HTMLButtonElement>(null);
  const result = useRef<HTMLDivElement>(null);
  const [sample, setSample] = useState({ topic: "", payload: "", client_id: "", username: "" });

  function request() {
    const form = button.current?.form;
    const body = {
      ...sample,
      client_id: sample.client_id || undefined,
      username: sample.username || undefined,
      settings: form ? readChanges?.(new FormValues(new FormData(form))) : undefined,
    };
    return previewConnector({ tenant, name }, body);
  }
  const { data, error, isPending, mutate, reset } = useMutation({ mutationFn: request });

  // A result must not outlive the settings that produced it.
  useEffect(() => {
    const form = button.current?.form;
    form?.addEventListener("input", reset);
    return () => form?.removeEventListener("input", reset);
  }, [reset]);
  useEffect(() => {
    if (data || error) result.current?.scrollIntoView({ block: "nearest" });
  }, [data, error]);

  const bind = (key: keyof typeof sample) => ({
    spellCheck: false,
    autoCapitalize: "none",
    onChange({ target }: ChangeEvent<HTMLInputElement | HTMLTextAreaElement>) {
      setSample((former) => ({ ...former, [key]: target.value }));
      reset();
    },
  });

  /** Enter would otherwise save the enclosing form. */
  function previewOnEnter(event: KeyboardEvent) {
    if (event.key !== "Enter" || event.nativeEvent.isComposing || !(event.target instanceof HTMLInputElement)) return;
    event.preventDefault();
    mutate();
  }

  return (
    <Stack>
      <div className="columns" onKeyDown={previewOnEnter}>
        <TextInput {...bind("topic")} className="full-width" label="Sample topic" placeholder="sensors/a/temperature" />
        <Textarea
          {...bind("payload")}
          className="full-width"
          classNames={{ input: "literal" }}
          label="Sample payload"
          placeholder='{"value": 21.5}'
          resize="vertical"
        />
        <TextInput {...bind("client_id")} label="Publishing client" placeholder="sample" />
        <TextInput {...bind("username")} label="Publishing user" placeholder="Anonymous" />
      </div>
      <Group>
        <Button ref={button} variant="light" aria-busy={isPending} onClick={() => mutate()}>
          Show result
        </Button>
        <Note>Nothing is saved or sent to the target.</Note>
      </Group>
      {(data || error) && (
        <Stack ref={result}>
          <ErrorAlert error={error} />
          {data && <PreviewResult type={type} preview={data} />}
        </Stack>
      )}
    </Stack>
  );
}
