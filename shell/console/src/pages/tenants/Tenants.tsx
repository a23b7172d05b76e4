import { Anchor, Group } from "@mantine/core";
import { useQuery } from "@tanstack/react-query";
import { api, bodyOf, fieldError, ifMatch, type Schemas } from "../../api/client";
import { loadPage, type PageLoader } from "../../api/paging";
import { isServed } from "../../api/tenants";
import { href, navigate, replaceParams, useRoute } from "../../app/route";
import { useScope } from "../../app/scope";
import { ConfirmButton, DialogButton, RowButton } from "../../ui/dialog";
import { SearchField } from "../../ui/fields";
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
    enabled: isServed(tenant),
    refetchInterval: 15_000,
  });
  const row = data?.items.find(({ name }) => name === limit);
  return <Meter label={limit} used={row?.used} limit={row?.value} />;
}

function TenantActions({ tenant }: { tenant: Tenant }) {
  const selected = useScope().tenant;
  if (tenant.state === "ending") return <Status color="yellow">Deleting</Status>;
  if (tenant.state === "restoring") return <Status color="yellow">Restoring</Status>;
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

const listTenants: PageLoader<Tenant> = (query) => api.GET("/tenants", { params: { query } });

/** The API cannot search tenants, so this filters the whole list. */
function searchTenants(search: string): PageLoader<Tenant> {
  const text = search.trim().toLowerCase();
  const matches = ({ name, description, plan }: Tenant) =>
    [name, description, plan].some((value) => value?.toLowerCase().includes(text));
  return async ({ limit, after = "" }) => {
    const found = (await loadPage(listTenants, Infinity)).items.filter(matches);
    const rest = found.filter(({ name }) => name > after);
    const items = rest.slice(0, limit);
    return { data: { items, total: found.length, next: rest.length > limit ? items.at(-1)?.name : null } };
  };
}

export function Tenants() {
  const search = useRoute().params.get("search");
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
      <Group>
        <SearchField
          label="Name, description or plan"
          initial={search}
          onSearch={(search) => replaceParams({ search })}
        />
      </Group>
      <PagedTable
        label="Tenants"
        empty="No tenants found."
        inputs={[search]}
        load={search ? searchTenants(search) : listTenants}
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
