import { api, type Schemas } from "../../api/client";
import { useScope, useTenantFilter } from "../../app/scope";
import { ConfirmButton, DialogButton } from "../../ui/dialog";
import { Note, Page } from "../../ui/Page";
import { PagedTable } from "../../ui/PagedTable";
import { PageLink } from "../../ui/PageLink";
import { Literal, Locked, Status, Time } from "../../ui/values";
import { ResumeButton } from "../tenants/suspension";
import { BanForm } from "./BanForm";

const subjectOf = (ban: Schemas["BanView"]) => ban.client_id ?? ban.user ?? ban.address;

/** The broker stores a suspension as a ban, which only resuming the tenant removes. */
const isSuspension = (ban: Schemas["BanView"]) => ban.id === `suspended-${ban.tenant}`;

export function Bans() {
  const tenant = useTenantFilter();
  const { isGlobal } = useScope();
  return (
    <Page
      title="Bans"
      summary="Matching clients are disconnected and cannot log in."
      actions={
        <DialogButton label="New ban" needs="operator">
          <BanForm />
        </DialogButton>
      }
    >
      <PagedTable
        label="Bans"
        empty="No active bans."
        inputs={[tenant]}
        load={(page) => api.GET("/bans", { params: { query: { ...page, tenant } } })}
        rowKey={(ban) => ban.id}
        columns={{
          Value: (ban) => <Literal>{subjectOf(ban)}</Literal>,
          "Match by": (ban) => (ban.client_id ? "Client ID" : ban.user ? "User" : "Address"),
          Tenant: (ban) => ban.tenant ?? "All tenants",
          Reason: (ban) => (
            <>
              {ban.reason || "–"} {ban.source === "flapping" && <Status color="yellow">Automatic</Status>}
              {isSuspension(ban) && <Status color="yellow">Suspension</Status>}
            </>
          ),
          Expires: (ban) => <Time ms={ban.until} absent="Never" />,
        }}
        actions={(ban) =>
          ban.source === "file" ? (
            <Locked />
          ) : ban.tenant && isSuspension(ban) ? (
            <ResumeButton tenant={ban.tenant} />
          ) : (
            <ConfirmButton
              verb="Remove"
              needs="operator"
              subject={`the ban on ${subjectOf(ban)}`}
              submit={() => api.DELETE("/bans/{id}", { params: { path: { id: ban.id } } })}
            >
              Matching clients can connect again.
            </ConfirmButton>
          )
        }
      />
      {isGlobal && tenant && (
        <Note>
          Bans for all tenants also apply to tenant {tenant}. <PageLink page="bans">See all bans</PageLink>
        </Note>
      )}
    </Page>
  );
}
