import { api } from "../../api/client";
import { navigate } from "../../app/route";
import { useScope } from "../../app/scope";
import { FormDialog } from "../../ui/dialog";
import { DeadlineField } from "../../ui/fields";
import type { FormValues } from "../../ui/form";
import { TextInput } from "../../ui/inputs";

export const ROTATIONS_TAB = "Password rotations";

/** Starts a rotation, or changes the deadline of the one in progress. */
export function RotationForm({ user, inProgress }: { user: string; inProgress?: boolean }) {
  const { tenant } = useScope();
  async function save(form: FormValues) {
    await api.POST("/tenants/{tenant}/users/{user}/rotation", {
      params: { path: { tenant, user } },
      body: { password: form.optional("password"), expires_in: Number(form.text("expires_in")) },
    });
    if (!inProgress) navigate("users", { tenant, tab: ROTATIONS_TAB });
  }
  return (
    <FormDialog
      title={inProgress ? `Change the deadline for ${user}` : `Rotate the password of ${user}`}
      verb={inProgress ? "Save" : "Rotate"}
      submit={save}
    >
      Both passwords work until the deadline, so that devices can switch one at a time.
      {!inProgress && (
        <TextInput
          name="password"
          type="password"
          label="New password"
          autoComplete="new-password"
          required
          data-autofocus
        />
      )}
      <DeadlineField label="Old password expires" />
    </FormDialog>
  );
}
