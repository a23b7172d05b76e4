import { useQuery } from "@tanstack/react-query";
import { useState } from "react";
import { ON_DEMAND } from "../../api/cache";
import { api, ApiError, ifMatch, type Schemas } from "../../api/client";
import { loadPage } from "../../api/paging";
import { reportWarning } from "../../api/warnings";
import { ErrorAlert } from "../../ui/alerts";
import { FormDialog } from "../../ui/dialog";
import type { FormValues } from "../../ui/form";
import { NativeSelect, TextInput } from "../../ui/inputs";
import { Note } from "../../ui/Page";

function PlanField({ initial = "" }: { initial?: string }) {
  const [plan, setPlan] = useState(initial);
  const { data, error } = useQuery({
    ...ON_DEMAND,
    gcTime: 0,
    // A saved form closes without loading the plans again.
    staleTime: "static",
    queryKey: ["plan-names"],
    queryFn: () => loadPage((query) => api.GET("/plans", { params: { query } }), Infinity),
  });
  const names = [...new Set([...(data?.items.map(({ name }) => name) ?? []), initial])].filter(Boolean);
  return (
    <>
      <NativeSelect
        name="plan"
        label="Plan"
        description="The tenant gets the plan's limits, rules, presence, receipts, streams and groups."
        data={[{ value: "", label: "No plan" }, ...names]}
        value={plan}
        onChange={(event) => setPlan(event.target.value)}
      />
      <ErrorAlert error={error} />
    </>
  );
}

/** `not_started` means that the tenant is stored, so the form must not stay open for another attempt. */
function warnIfStarting(error: unknown) {
  if (!(error instanceof ApiError) || error.code !== "not_started") throw error;
  reportWarning([error.message, error.hint].filter(Boolean).join("; "));
}

export function CreateTenant() {
  function save(form: FormValues) {
    const body = { name: form.text("name"), description: form.text("description"), plan: form.optional("plan") };
    return api.POST("/tenants", { body }).catch(warnIfStarting);
  }
  return (
    <FormDialog title="New tenant" verb="Create" submit={save}>
      <TextInput name="name" label="Name" description="Up to 64 letters, digits, _ and -." required data-autofocus />
      <TextInput name="description" label="Description" />
      <PlanField />
    </FormDialog>
  );
}

/** A tenant of the configuration file can change only its plan. */
export function EditTenant({ tenant }: { tenant: Schemas["TenantView"] }) {
  const ofFile = tenant.owner === "file";
  function save(form: FormValues) {
    const plan = form.optional("plan") ?? null;
    const description = form.text("description");
    const body = ofFile ? { plan } : { description, plan };
    return api
      .PATCH("/tenants/{tenant}", { params: { path: { tenant: tenant.name } }, headers: ifMatch(tenant), body })
      .catch(warnIfStarting);
  }
  return (
    <FormDialog title={`Edit ${tenant.name}`} submit={save}>
      {!ofFile && <TextInput name="description" label="Description" defaultValue={tenant.description} data-autofocus />}
      <PlanField initial={tenant.plan ?? undefined} />
      <Note>
        Clients stay connected if the plan changes, and the tenant keeps its streams and groups. A plan with rules
        denies by default what no rule allows.
      </Note>
    </FormDialog>
  );
}
