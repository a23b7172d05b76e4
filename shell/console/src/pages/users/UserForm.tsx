import { Checkbox } from "@mantine/core";
import { api, ifMatch, type Schemas } from "../../api/client";
import { useScope } from "../../app/scope";
import { FormDialog } from "../../ui/dialog";
import { toLines, type FormValues } from "../../ui/form";
import { formatPairs } from "../../ui/format";
import { NativeSelect, Textarea, TextInput } from "../../ui/inputs";

/** Edits `user`, or creates one. */
export function UserForm({ user }: { user?: Schemas["UserView"] }) {
  const { tenant } = useScope();
  async function save(form: FormValues) {
    const fields = {
      password: form.optional("password"),
      client_type: form.optional("client_type") as Schemas["ClientType"] | undefined,
      groups: form.lines("groups", user?.groups),
      attributes: form.pairs("attributes", user?.attributes),
      enabled: form.checked("enabled"),
      superuser: form.checked("superuser"),
    };
    if (!user) {
      return api.POST("/tenants/{tenant}/users", {
        params: { path: { tenant } },
        body: { ...fields, name: form.text("name"), client_id: form.optional("client_id") },
      });
    }
    return api.PATCH("/tenants/{tenant}/users/{user}", {
      params: { path: { tenant, user: user.name } },
      headers: ifMatch(user),
      body: { ...fields, client_id: form.text("client_id") },
    });
  }
  // The API cannot unset a client type.
  const types = [{ value: "", label: "Default", disabled: Boolean(user?.client_type) }, "device", "application"];
  return (
    <FormDialog
      title={user ? `Edit ${user.name}` : `New user in ${tenant}`}
      verb={user ? "Save" : "Create"}
      submit={save}
    >
      {!user && <TextInput name="name" label="Name" required data-autofocus />}
      <TextInput
        name="password"
        type="password"
        label="Password"
        autoComplete="new-password"
        required={!user}
        placeholder={user && "Unchanged"}
        data-autofocus
      />
      <NativeSelect name="client_type" label="Client type" data={types} defaultValue={user?.client_type ?? ""} />
      <TextInput
        name="client_id"
        label="Client ID pattern"
        description="* matches any text and %u the user name."
        placeholder={user ? "Any" : "Any, or %u if a rule uses %c"}
        defaultValue={user?.client_id ?? ""}
      />
      <div className="columns">
        <Textarea
          name="groups"
          label="Groups"
          description="One per line, for conditions in rules."
          defaultValue={toLines(user?.groups)}
        />
        <Textarea
          name="attributes"
          label="Attributes"
          description="One name=value per line, for placeholders in rules."
          defaultValue={formatPairs(user?.attributes)}
        />
      </div>
      <Checkbox name="enabled" label="Enabled" defaultChecked={user?.enabled ?? true} />
      <Checkbox
        name="superuser"
        label="Superuser"
        description="Only node rules apply to a superuser."
        defaultChecked={user?.superuser}
      />
    </FormDialog>
  );
}
