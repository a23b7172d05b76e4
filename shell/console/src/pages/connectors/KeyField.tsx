// Converts between a connector's settings and form inputs.
import { Checkbox } from "@mantine/core";
import { useState, type FocusEvent } from "react";
import { fieldError } from "../../api/client";
import type { FormValues } from "../../ui/form";
import { NativeSelect, Textarea, TextInput } from "../../ui/inputs";
import type { Key } from "./keys";
import type { Connector } from "./types";

type Settings = Connector["settings"];

/** The API returns this in place of a stored secret. */
export const HIDDEN = "********";

const isOn = ({ name, fallback }: Key, settings: Settings) => Boolean(settings[name] ?? fallback);

function initialText({ name, input }: Key, settings: Settings) {
  const value = settings[name] ?? (Array.isArray(input) ? input[0] : "");
  return [value].flat().join(input === "words" ? ", " : "\n");
}

/** The key's new value: `null` removes it, and `undefined` means that the input is unchanged. */
export function readChange(key: Key, settings: Settings, form: FormValues) {
  const { name, input } = key;
  if (input === "checkbox") {
    const checked = form.checked(name);
    if (checked === isOn(key, settings)) return undefined;
    // Returning to the default removes the key: a stored `keep_qos0 = true` also fills the queues of offline clients.
    return checked === key.fallback ? null : checked;
  }
  const normalize = (text: string) => text.replaceAll("\r\n", "\n");
  const text = normalize(form.text(name));
  if (text === normalize(initialText(key, settings))) return undefined;
  // Choosing the default removes the key: the broker refuses a stored `oauth_auth` without the other OAuth keys.
  if (!text || (Array.isArray(input) && text === input[0])) return null;
  if (key.secret && settings[name] === HIDDEN && text.includes(HIDDEN)) {
    throw fieldError(name, `Replace ${HIDDEN} with the whole new value.`);
  }
  if (input === "lines") return form.lines(name).filter((line) => line.trim());
  if (input === "words") return form.words(name);
  return input === "number" && /^\d+$/.test(text) ? Number(text) : text;
}

/** Makes typing replace a stored secret. */
function selectHidden({ target }: FocusEvent<HTMLInputElement | HTMLTextAreaElement>) {
  if (target.value === HIDDEN) target.select();
}

export function KeyField({ of: key, settings }: { of: Key; settings: Settings }) {
  const { name, label, input, fallback, secret, required } = key;
  const [edited, setEdited] = useState(false);
  if (input === "checkbox") {
    return <Checkbox className="full-width" name={name} label={label} defaultChecked={isOn(key, settings)} />;
  }
  const stored = secret && settings[name] === HIDDEN;
  const props = {
    name,
    label,
    required,
    description: [key.help, stored && "Stored. Replace it, or clear it to remove it."].filter(Boolean).join(" "),
    defaultValue: initialText(key, settings),
    inputWrapperOrder: ["label", "input", "description", "error"] as ("label" | "input" | "description" | "error")[],
  };
  if (Array.isArray(input)) return <NativeSelect {...props} data={input} />;
  const text = { ...props, spellCheck: false, autoCapitalize: "none", onFocus: selectHidden };
  if (input === "lines" || input === "block") {
    return <Textarea {...text} className="full-width" classNames={{ input: "literal" }} resize="vertical" />;
  }
  return (
    <TextInput
      {...text}
      type={secret && (edited || !stored) ? "password" : "text"}
      autoComplete={secret ? "new-password" : "off"}
      inputMode={input === "number" ? "numeric" : undefined}
      placeholder={fallback?.toString()}
      onChange={() => setEdited(true)}
    />
  );
}
