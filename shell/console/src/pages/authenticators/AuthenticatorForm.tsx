import { Checkbox } from "@mantine/core";
import { api, bodyOf, fieldError, ifMatch, type Schemas } from "../../api/client";
import { Warning } from "../../ui/alerts";
import { Dialog, FormDialog } from "../../ui/dialog";
import type { FormValues } from "../../ui/form";
import { Textarea } from "../../ui/inputs";

const JWT = {
  section: "[jwt]",
  help: "",
  template: { algorithms: ["RS256"], jwks_url: "", issuer: "", tenant_claim: "tenant" },
};
const HTTP = {
  section: "[http_auth]",
  help: 'wire: mast, emqx or status. method: post or get. body: fields such as "user=${username}". body_format: json or form.',
  template: { url: "", wire: "mast", method: "post", body: [], body_format: "json", headers: [], timeout: "5s" },
};

function parseSettings(text: string) {
  let settings: Schemas["NewAuthenticator"]["settings"];
  try {
    settings = JSON.parse(text);
  } catch (error) {
    throw fieldError("settings", (error as SyntaxError).message);
  }
  // The API returns each header as "name: ...". Sending that back would overwrite the secret.
  if ([settings?.headers].flat().some((header) => String(header).endsWith(": ..."))) {
    throw fieldError("settings", "The broker does not return header values. Enter them again to change the settings.");
  }
  return settings;
}

export function AuthenticatorForm({ authenticator }: { authenticator: Schemas["AuthenticatorView"] }) {
  const { name } = authenticator;
  const { section, help, template } = name === "jwt" ? JWT : HTTP;
  const stored = authenticator.owner === "store";
  const initial = JSON.stringify(stored ? authenticator.settings : template, null, 2);
  async function save(form: FormValues) {
    const text = form.text("settings");
    const body = {
      enabled: form.checked("enabled"),
      settings: stored && text === initial ? undefined : parseSettings(text),
    };
    const { warnings } = await bodyOf(
      api.PUT("/authenticators/{name}", { params: { path: { name } }, headers: ifMatch(authenticator), body }),
    );
    return (
      warnings.length > 0 && (
        <Dialog title="Saved with warnings">
          {warnings.map((warning) => (
            <Warning key={warning}>{warning}</Warning>
          ))}
        </Dialog>
      )
    );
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
