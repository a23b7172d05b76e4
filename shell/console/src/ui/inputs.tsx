// A form, and inputs that show the error whose `field` is their name.
import {
  NativeSelect as PlainSelect,
  Stack,
  Textarea as PlainTextarea,
  TextInput as PlainInput,
  type NativeSelectProps,
  type TextareaProps,
  type TextInputProps,
} from "@mantine/core";
import { createContext, useContext, useEffect, useState, type ReactNode } from "react";
import { ApiError } from "../api/client";
import { ErrorAlert } from "./alerts";
import { submitHandler, type FormValues } from "./form";
import { printable, printableLines } from "./printable";

/** `field` is set only if the form has that input. */
const Failure = createContext<{ error: Error | null; field?: string }>({ error: null });

interface Props {
  submit: (form: FormValues) => void;
  error: Error | null;
  onChange?: () => void;
  children: ReactNode;
}

export function Form({ submit, error, onChange, children }: Props) {
  const [form, setForm] = useState<HTMLFormElement | null>(null);
  const field = error instanceof ApiError ? error.field : undefined;
  const input = field ? form?.querySelector<HTMLElement>(`[name="${CSS.escape(field)}"]:not([type=checkbox])`) : null;
  useEffect(() => {
    input?.closest("details")?.setAttribute("open", "");
    input?.focus();
  }, [input, error]);
  return (
    <form ref={setForm} autoComplete="off" onSubmit={submitHandler(submit)} onChange={onChange}>
      <Failure value={{ error, field: input ? field : undefined }}>
        <Stack>{children}</Stack>
      </Failure>
    </form>
  );
}

/** Shows the form's error unless an input does. */
export function FormError() {
  const { error, field } = useContext(Failure);
  return field ? null : <ErrorAlert error={error} />;
}

function useErrorProps(name?: string) {
  const { error, field } = useContext(Failure);
  if (!field || field !== name || !(error instanceof ApiError)) return {};
  return {
    error: (
      <span role="alert" className="field-error">
        <b>{error.message}</b>
        {error.hint}
      </span>
    ),
  };
}

/** An input must hold the real value, so its description reveals any hidden characters. */
function describe({ defaultValue, description }: TextInputProps | TextareaProps) {
  if (typeof defaultValue !== "string" || printableLines(defaultValue) === defaultValue) return description;
  return (
    <>
      {description} The initial value has hidden characters: {printable(defaultValue)}
    </>
  );
}

export const TextInput = (props: TextInputProps) => (
  <PlainInput {...props} description={describe(props)} {...useErrorProps(props.name)} />
);
export const Textarea = (props: TextareaProps) => (
  <PlainTextarea {...props} description={describe(props)} {...useErrorProps(props.name)} />
);
export const NativeSelect = (props: NativeSelectProps) => <PlainSelect {...props} {...useErrorProps(props.name)} />;
