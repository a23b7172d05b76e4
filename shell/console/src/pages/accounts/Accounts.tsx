import { api, ifMatch, type Schemas } from "../../api/client";
import { useHasRole, useScope, useTenantFilter, type Role } from "../../app/scope";
import { Warning } from "../../ui/alerts";
import { ConfirmButton, DialogButton, FormDialog, RowButton } from "../../ui/dialog";
import { RoleField, TenantField } from "../../ui/fields";
import type { FormValues } from "../../ui/form";
import { TextInput } from "../../ui/inputs";
import { Note, Page } from "../../ui/Page";
import { PagedTable } from "../../ui/PagedTable";
import { Literal, Status, Time } from "../../ui/values";
import { Logins } from "./Logins";
import { PasswordFields, readPassword } from "./PasswordFields";

const create = (form: FormValues) =>
  api.POST("/operators", {
    body: {
      name: form.text("name"),
      tenant: form.optional("tenant"),
      role: form.text("role") as Role,
      password: readPassword(form),
    },
  });

function Actions({ account }: { account: Schemas["OperatorView"] }) {
  const { id, role } = account;
  const target = { params: { path: { id } }, headers: ifMatch(account) };
  const warning = useScope().caller.who === `operator:${id}` && <Warning>This is your own account.</Warning>;
  const save = (form: FormValues) =>
    api.PATCH("/operators/{id}", {
      ...target,
      body: { role: form.text("role") as Role, password: readPassword(form) || undefined },
    });
  return (
    <>
      <RowButton label="Edit">
        <FormDialog title={`Edit ${id}`} submit={save}>
          {warning}
          <RoleField initial={role} />
          <PasswordFields optional />A new role applies immediately. A new password ends the account's logins.
        </FormDialog>
      </RowButton>
      <ConfirmButton verb="Delete" subject={id} submit={() => api.DELETE("/operators/{id}", target)}>
        {warning}
        The account's logins end immediately.
      </ConfirmButton>
    </>
  );
}

export function Accounts() {
  const tenant = useTenantFilter();
  const isAdmin = useHasRole("admin");
  return (
    <Page
      title="Accounts"
      summary="People who log in to this console with a password."
      actions={
        <DialogButton label="New account">
          <FormDialog title="New account" verb="Create" submit={create}>
            <TextInput name="name" label="Name" required data-autofocus />
            <TenantField initial={tenant} />
            <RoleField initial="viewer" />
            <PasswordFields />
          </FormDialog>
        </DialogButton>
      }
    >
      <PagedTable
        label="Accounts"
        empty={tenant ? `Tenant ${tenant} has no accounts.` : "No accounts."}
        inputs={[tenant]}
        load={(page) => api.GET("/operators", { params: { query: { ...page, tenant } } })}
        rowKey={(account) => account.id}
        columns={{
          "Login name": (account) => <Literal>{account.id}</Literal>,
          Scope: (account) => account.tenant ?? <Status color="blue">All tenants</Status>,
          Role: (account) => account.role,
          Created: (account) => <Time ms={account.created} />,
        }}
        actions={(account) => <Actions account={account} />}
      />
      <Note>Single sign-on needs no account: the configuration file maps groups to roles.</Note>
      {isAdmin && <Logins />}
    </Page>
  );
}
