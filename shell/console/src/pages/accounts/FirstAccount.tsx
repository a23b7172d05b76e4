import { Alert, Group } from "@mantine/core";
import { api, bodyOf } from "../../api/client";
import { logIn } from "../../api/login";
import { DialogButton, FormDialog } from "../../ui/dialog";
import type { FormValues } from "../../ui/form";
import { TextInput } from "../../ui/inputs";
import { PasswordFields, readPassword } from "./PasswordFields";

async function create(form: FormValues) {
  const password = readPassword(form);
  const { id } = await bodyOf(api.POST("/operators", { body: { name: form.text("name"), role: "admin", password } }));
  await logIn({ name: id, password });
}

export function FirstAccount() {
  return (
    <Alert role="note" mb="lg" py="xs">
      <Group justify="space-between" gap="xs">
        You are using the bootstrap token. With an account, the audit log shows your name.
        <DialogButton label="Create an admin account" size="xs">
          <FormDialog title="Create an admin account" verb="Create and log in" submit={create}>
            <TextInput name="name" label="Name" autoComplete="username" required data-autofocus />
            <PasswordFields />
            The bootstrap token stays valid until you replace it on the Tokens page.
          </FormDialog>
        </DialogButton>
      </Group>
    </Alert>
  );
}
