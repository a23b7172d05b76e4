import { api, bodyOf } from "../../api/client";
import { logIn } from "../../api/login";
import { useScope } from "../../app/scope";
import { Dialog, DialogButton, FormDialog } from "../../ui/dialog";
import { ROLE_SUMMARIES } from "../../ui/fields";
import type { FormValues } from "../../ui/form";
import { TextInput } from "../../ui/inputs";
import { Page } from "../../ui/Page";
import { Facts } from "../../ui/values";
import { PasswordFields, readPassword } from "./PasswordFields";

export function describeCaller(who: string) {
  const [, kind, name = `Token ${who}`] = /^(operator|oidc):(.*)$/s.exec(who) ?? [];
  return { name, method: kind === "operator" ? "Password" : kind ? "Single sign-on" : "API token" } as const;
}

async function changePassword(form: FormValues) {
  const password = readPassword(form);
  const { id } = await bodyOf(api.PUT("/password", { body: { current: form.text("current"), password } }));
  await logIn({ name: id, password });
  return <Dialog title="Password changed">Your logins in other browsers have ended.</Dialog>;
}

export function Profile() {
  const { who, role, tenant } = useScope().caller;
  const { name, method } = describeCaller(who);
  return (
    <Page
      title="Your login"
      summary={`The ${role} role ${ROLE_SUMMARIES[role]}.`}
      actions={
        method === "Password" && (
          <DialogButton label="Change password" needs="viewer">
            <FormDialog title="Change password" submit={changePassword}>
              <TextInput
                name="current"
                type="password"
                label="Current password"
                autoComplete="current-password"
                required
                data-autofocus
              />
              <PasswordFields />
            </FormDialog>
          </DialogButton>
        )
      }
    >
      <Facts facts={{ Name: name, Method: method, Role: role, Scope: tenant ?? "All tenants" }} />
    </Page>
  );
}
