import { Anchor } from "@mantine/core";
import { useQuery } from "@tanstack/react-query";
import { api, bodyOf, fieldError, ifMatch, type Schemas } from "../../api/client";
import { href, navigate } from "../../app/route";
import { useScope } from "../../app/scope";
import { ConfirmButton, DialogButton, RowButton } from "../../ui/dialog";
import type { FormValues } from "../../ui/form";
import { TextInput } from "../../ui/inputs";
import { Page } from "../../ui/Page";
import { PagedTable } from "../../ui/PagedTable";
import { Locked, Meter, Status } from "../../ui/values";
import { PlanLink } from "../plans/PlanLink";
import { CreateTenant, EditTenant } from "./forms";
import { ResumeButton, SuspendButton } from "./suspension";

type Tenant = Schemas["TenantView"];

function Usage({ tenant, limit }: { tenant: Tenant; limit: string }) {
  const { data } = useQuery({
    queryKey: ["limits", tenant.name],
    queryFn: () => bodyOf(api.GET("/tenants/{tenant}/limits", { params: { path: { tenant: tenant.name } } })),
    enabled: tenant.state !== "ending",
    refetchInterval: 15_000,
  });
  const row = data?.items.find(({ name }) => name === limit);
  return <Meter label={limit} used={row?.used} limit={row?.value} />;
}

function TenantActions({ tenant }: { tenant: Tenant }) {
  const selected = useScope().tenant;
  if (tenant.state === "ending") return <Status color="yellow">Deleting</Status>;
  const suspension =
    tenant.state === "suspended" ? <ResumeButton tenant={tenant.name} /> : <SuspendButton tenant={tenant.name} />;
  const edit = (
    <RowButton label="Edit">
      <EditTenant tenant={tenant} />
    </RowButton>
  );
  if (tenant.owner === "file") {
    return (
      <>
        <Locked />
        {edit}
        {suspension}
      </>
    );
  }
  const target = { params: { path: { tenant: tenant.name } }, headers: ifMatch(tenant) };
  async function remove(form: FormValues) {
    if (form.text("name") !== tenant.name) throw fieldError("name", "The name does not match.");
    await api.DELETE("/tenants/{tenant}", target);
    if (selected === tenant.name) navigate("tenants", {});
  }
  return (
    <>
      {edit}
      {suspension}
      <ConfirmButton verb="Delete" subject={tenant.name} submit={remove}>
        Its clients are disconnected. Its sessions, messages, users, rules, accounts and tokens are permanently deleted.
        <TextInput name="name" label="Type the tenant's name to confirm" required data-autofocus />
      </ConfirmButton>
    </>
  );
}

export function Tenants() {
  return (
    <Page
      title="Tenants"
      summary="Each tenant has its own topics, clients and users. Open one to see all its limits."
      actions={
        <DialogButton label="New tenant">
          <CreateTenant />
        </DialogButton>
      }
    >
      <PagedTable
        label="Tenants"
        empty="No tenants."
        load={(query) => api.GET("/tenants", { params: { query } })}
        rowKey={(tenant) => tenant.name}
        columns={{
          Name: ({ name, state }) => (
            <>
              <Anchor inherit fw={600} href={href("limits", { tenant: name })}>
                {name}
              </Anchor>{" "}
              {state === "suspended" && <Status color="yellow">Suspended</Status>}
              {state === "starting" && (
                <span title="Its clients are refused until all of its plan is in place.">
                  <Status color="yellow">Starting</Status>
                </span>
              )}
            </>
          ),
          Description: (tenant) => tenant.description || "–",
          Plan: ({ plan }) => (plan ? <PlanLink name={plan} /> : "–"),
          Connections: (tenant) => <Usage tenant={tenant} limit="connections" />,
          "Persistent sessions": (tenant) => <Usage tenant={tenant} limit="persistent_sessions" />,
          Subscriptions: (tenant) => <Usage tenant={tenant} limit="subscriptions" />,
        }}
        actions={(tenant) => <TenantActions tenant={tenant} />}
      />
    </Page>
  );
}
