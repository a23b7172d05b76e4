import { useQuery } from "@tanstack/react-query";
import { api, ifMatch } from "../../api/client";
import { useScope } from "../../app/scope";
import { ConfirmButton, DialogButton, RowButton } from "../../ui/dialog";
import { formatPairs } from "../../ui/format";
import { Note, Page } from "../../ui/Page";
import { PagedTable } from "../../ui/PagedTable";
import { Literal, Locked, Status } from "../../ui/values";
import { ImportForm } from "./ImportForm";
import { UserForm } from "./UserForm";

export function Users() {
  const { tenant } = useScope();
  const { data: locked } = useQuery({
    queryKey: ["users-locked", tenant],
    queryFn: async () =>
      (await api.GET("/tenants/{tenant}", { params: { path: { tenant } } })).data?.users_locked ?? false,
  });
  return (
    <Page
      title="Users"
      summary={`MQTT clients log in as ${tenant}:NAME. Changes apply from the next login.`}
      actions={
        locked ? (
          <Locked />
        ) : (
          <>
            <DialogButton label="Import CSV" variant="default">
              <ImportForm />
            </DialogButton>
            <DialogButton label="New user">
              <UserForm />
            </DialogButton>
          </>
        )
      }
    >
      <PagedTable
        label="Users"
        empty="This tenant has no stored users."
        inputs={[tenant]}
        load={(query) => api.GET("/tenants/{tenant}/users", { params: { path: { tenant }, query } })}
        rowKey={(user) => user.name}
        columns={{
          Name: (user) => <Literal>{user.name}</Literal>,
          State: (user) => (
            <>
              <Status color={user.enabled ? "green" : "gray"}>{user.enabled ? "Enabled" : "Disabled"}</Status>{" "}
              {user.superuser && <Status color="yellow">Superuser</Status>}
            </>
          ),
          "Client type": (user) => user.client_type ?? "Default",
          Groups: (user) => <Literal>{user.groups.join(", ")}</Literal>,
          "Client ID pattern": (user) => <Literal>{user.client_id}</Literal>,
          Attributes: (user) => <Literal>{formatPairs(user.attributes)}</Literal>,
        }}
        actions={(user) => (
          <>
            <RowButton label="Edit">
              <UserForm user={user} />
            </RowButton>
            <ConfirmButton
              verb="Delete"
              subject={user.name}
              submit={() =>
                api.DELETE("/tenants/{tenant}/users/{user}", {
                  params: { path: { tenant, user: user.name } },
                  headers: ifMatch(user),
                })
              }
            >
              The user can no longer log in. Existing sessions remain until they end.
            </ConfirmButton>
          </>
        )}
      />
      <Note>Users in password files are not listed.</Note>
    </Page>
  );
}
