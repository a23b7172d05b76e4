import { Anchor } from "@mantine/core";
import { api, ApiError } from "../../api/client";
import { useTenantNames } from "../../api/tenants";
import { href } from "../../app/route";
import { useScope } from "../../app/scope";
import { ConfirmButton, DialogButton, FormDialog } from "../../ui/dialog";
import type { FormValues } from "../../ui/form";
import { formatCount } from "../../ui/format";
import { NativeSelect, Textarea } from "../../ui/inputs";
import { Page } from "../../ui/Page";
import { PagedTable } from "../../ui/PagedTable";
import { useCloseSignal } from "../../ui/useCloseSignal";
import { Literal, Status } from "../../ui/values";
import { useChosenTenant } from "../plans/PlanLink";

const ROUTE = "/enrollments/{name}/assignments/{serial}";

function AssignForm({ name }: { name: string }) {
  const { tenant } = useScope();
  const tenants = useTenantNames().data ?? [tenant];
  const closeSignal = useCloseSignal();
  /** Stops at the first failure. Repeating an assignment changes nothing, so the form can be sent again. */
  async function assign(form: FormValues) {
    const signal = closeSignal();
    const body = { tenant: form.text("tenant") };
    for (const [index, serial] of form.words("serials").entries()) {
      if (signal.aborted) return;
      try {
        await api.PUT(ROUTE, { params: { path: { name, serial } }, body });
      } catch (error) {
        if (!(error instanceof ApiError)) throw error;
        const progress = index > 0 ? ` (${formatCount(index)} before it assigned)` : "";
        throw new ApiError(error.code, `${serial}: ${error.message}${progress}`, error.hint, "serials");
      }
    }
  }
  return (
    <FormDialog stoppable title={`Assign serial numbers of ${name}`} verb="Assign" submit={assign}>
      <Textarea
        name="serials"
        label="Serial numbers"
        description="One per line. Each is a device's client ID, and becomes its user name."
        classNames={{ input: "literal" }}
        rows={5}
        resize="vertical"
        spellCheck={false}
        required
        data-autofocus
      />
      <NativeSelect name="tenant" label="Tenant" data={tenants} defaultValue={tenant} />
    </FormDialog>
  );
}

/** The serial numbers of the factory code `name`. */
export function Assignments({ name }: { name: string }) {
  const chosenTenant = useChosenTenant();
  return (
    <Page
      title={`Serial numbers of ${name}`}
      summary={
        <Anchor inherit href={href("factory-codes", chosenTenant)}>
          ← All factory codes
        </Anchor>
      }
      actions={
        <DialogButton label="Assign serial numbers">
          <AssignForm name={name} />
        </DialogButton>
      }
    >
      <PagedTable
        label="Serial numbers"
        empty="No serial number is assigned, so this code enrolls no device."
        inputs={[name]}
        load={(query) => api.GET("/enrollments/{name}/assignments", { params: { path: { name }, query } })}
        rowKey={({ serial }) => serial}
        columns={{
          "Serial number": ({ serial }) => <Literal>{serial}</Literal>,
          Tenant: ({ tenant }) => (
            <Anchor inherit href={href("users", { tenant })}>
              {tenant}
            </Anchor>
          ),
          State: ({ enrolled }) =>
            enrolled ? <Status color="green">Enrolled</Status> : <Status color="gray">Not enrolled</Status>,
        }}
        actions={({ serial }) => (
          <ConfirmButton
            verb="Remove"
            subject={serial}
            submit={() => api.DELETE(ROUTE, { params: { path: { name, serial } } })}
          >
            The device can no longer enroll or log in with the factory code. If it has enrolled, its user stays.
          </ConfirmButton>
        )}
      />
    </Page>
  );
}
