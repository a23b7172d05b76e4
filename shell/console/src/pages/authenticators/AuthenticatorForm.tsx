import { Checkbox } from "@mantine/core";
import { api, fieldError, ifMatch, type Schemas } from "../../api/client";
import { FormDialog } from "../../ui/dialog";
import type { FormValues } from "../../ui/form";
import { Textarea } from "../../ui/inputs";

const JWT = {
  section: "[jwt]",
  help: "",
  template: { algorithms: ["RS256"], jwks_url: "", issuer: "", audience: [], tenant_claim: "tenant" },
};
const HTTP = {
  section: "[http_auth]",
  help: 'wire: mast, emqx or status. method: post or get. body: fields such as "user=${username}". body_format: json or form. A header shown as "name: ..." keeps its value.',
  template: { url: "", wire: "mast", method: "post", body: [], body_format: "json", headers: [], timeout: "5s" },
};

type Settings = Schemas["AuthenticatorView"]["settings"];

/** The edited settings, with null for each key of `stored` that was deleted. */
function readChange(text: string, stored: Settings): Settings {
  let settings: unknown;
  try {
    settings = JSON.parse(text);
  } catch (error) {
    throw fieldError("settings", (error as SyntaxError).message);
  }
  if (typeof settings !== "object" || settings === null || Array.isArray(settings)) {
    throw fieldError("settings", "Expected a JSON object.");
  }
  return { ...Object.fromEntries(Object.keys(stored).map((key) => [key, null])), ...settings };
}

export function AuthenticatorForm({ authenticator }: { authenticator: Schemas["AuthenticatorView"] }) {
  const { name } = authenticator;
  const { section, help, template } = name === "jwt" ? JWT : HTTP;
  const stored = authenticator.owner === "store";
  const initial = JSON.stringify(stored ? authenticator.settings : template, null, 2);
  async function save(form: FormValues) {
    const body = {
      enabled: form.checked("enabled"),
      settings: readChange(form.text("settings"), authenticator.settings),
    };
    await api.PATCH("/authenticators/{name}", { params: { path: { name } }, headers: ifMatch(authenticator), body });
  }
  return (
    <FormDialog title={`Configure ${name}`} submit={save}>
      <Textarea
        name="settings"
        label="Settings"
        description={`A JSON object with the keys of ${section} in the configuration file. ${help}`}
        rows={10}
        spellCheck={false}
        classNames={{ input: "literal" }}
        defaultValue={initial}
        data-autofocus
      />
      <Checkbox name="enabled" label="Enabled" defaultChecked={!stored || authenticator.on} />
    </FormDialog>
  );
}
