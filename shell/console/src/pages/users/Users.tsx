import { Group } from "@mantine/core";
import { useQuery } from "@tanstack/react-query";
import { useState } from "react";
import { api, ifMatch, type Schemas } from "../../api/client";
import type { PageLoader } from "../../api/paging";
import { replaceParams, useRoute } from "../../app/route";
import { useHasRole, useScope } from "../../app/scope";
import { ConfirmButton, DialogButton, RowButton } from "../../ui/dialog";
import { SearchField } from "../../ui/fields";
import { pairLines } from "../../ui/format";
import { Page } from "../../ui/Page";
import { PagedTable } from "../../ui/PagedTable";
import { PageTabs } from "../../ui/tabs";
import { Literal, Literals, Locked, Status } from "../../ui/values";
import { BulkActions } from "./BulkActions";
import { FileUsers } from "./FileUsers";
import { ImportForm } from "./ImportForm";
import { OnboardForm } from "./OnboardForm";
import { RotationForm, ROTATIONS_TAB } from "./RotationForm";
import { Rotations, useRotations } from "./Rotations";
import { UserForm } from "./UserForm";

function UserList({ locked }: { locked?: boolean }) {
  const { tenant } = useScope();
  const search = useRoute().params.get("search") ?? undefined;
  const maySelect = useHasRole("admin") && !locked;
  const rotations = useRotations(maySelect).data?.rotations;
  const [selected, setSelected] = useState<ReadonlySet<string>>(new Set());
  const load: PageLoader<Schemas["UserView"]> = (page) =>
    api.GET("/tenants/{tenant}/users", { params: { path: { tenant }, query: { ...page, search } } });

  function deselect(names: string[]): void {
    setSelected((current) => {
      const rest = new Set(current);
      names.forEach((name) => rest.delete(name));
      return rest;
    });
  }

  function changeSearch(text?: string): void {
    setSelected(new Set());
    replaceParams({ search: text });
  }

  return (
    <>
      <Group gap="xs">
        <SearchField label="Name, group or attribute" initial={search} onSearch={changeSearch} />
        {selected.size > 0 && <BulkActions selected={selected} load={load} select={setSelected} deselect={deselect} />}
      </Group>
      <PagedTable
        label="Users"
        empty={search ? "No stored user matches." : "This tenant has no stored users."}
        inputs={[tenant, search]}
        load={load}
        selection={maySelect ? { nameOf: (user) => user.name, names: selected, onChange: setSelected } : undefined}
        rowKey={(user) => user.name}
        columns={{
          Name: (user) => <Literal>{user.name}</Literal>,
          State: (user) => (
            <>
              <Status color={user.enabled ? "green" : "gray"}>{user.enabled ? "Enabled" : "Disabled"}</Status>{" "}
              {user.superuser && <Status color="yellow">Superuser</Status>}{" "}
              {user.weak_hash && <Status color="yellow">Weak hash</Status>}
            </>
          ),
          "Client type": (user) => user.client_type ?? "Default",
          Groups: (user) => <Literal>{user.groups.join(", ")}</Literal>,
          "Client ID pattern": (user) => <Literal>{user.client_id}</Literal>,
          Attributes: (user) => <Literals values={pairLines(user.attributes)} />,
        }}
        actions={(user) =>
          locked ? (
            <Locked />
          ) : (
            <>
              <RowButton label="Edit">
                <UserForm user={user} />
              </RowButton>
              <RowButton
                label="Rotate"
                unavailable={
                  rotations?.some((rotation) => rotation.user === user.name) && "Finish the rotation in progress first."
                }
              >
                <RotationForm user={user.name} />
              </RowButton>
              <ConfirmButton
                verb="Delete"
                subject={user.name}
                submit={() =>
                  api
                    .DELETE("/tenants/{tenant}/users/{user}", {
                      params: { path: { tenant, user: user.name } },
                      headers: ifMatch(user),
                    })
                    .then(() => deselect([user.name]))
                }
              >
                Its clients are disconnected. Persistent sessions remain.
              </ConfirmButton>
            </>
          )
        }
      />
      <FileUsers search={search} />
    </>
  );
}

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
      summary={`MQTT clients log in as ${tenant}:NAME. Changes also apply to connected clients.`}
      actions={
        locked ? (
          <Locked />
        ) : (
          <>
            <DialogButton label="Import CSV" variant="default">
              <ImportForm />
            </DialogButton>
            <DialogButton label="Onboard devices" variant="default">
              <OnboardForm />
            </DialogButton>
            <DialogButton label="New user">
              <UserForm />
            </DialogButton>
          </>
        )
      }
    >
      <PageTabs tabs={{ Users: <UserList locked={locked} />, [ROTATIONS_TAB]: <Rotations locked={locked} /> }} />
    </Page>
  );
}
