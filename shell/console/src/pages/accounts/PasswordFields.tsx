import { fieldError } from "../../api/client";
import type { FormValues } from "../../ui/form";
import { TextInput } from "../../ui/inputs";

export function PasswordFields({ optional }: { optional?: boolean }) {
  const shared = { type: "password", autoComplete: "new-password", required: !optional };
  return (
    <div className="columns">
      <TextInput
        {...shared}
        name="password"
        label="New password"
        placeholder={optional ? "Unchanged" : "At least 8 characters"}
      />
      <TextInput {...shared} name="repeated" label="Repeat the password" />
    </div>
  );
}

export function readPassword(form: FormValues) {
  if (form.text("password") !== form.text("repeated")) throw fieldError("repeated", "The passwords differ.");
  return form.text("password");
}
