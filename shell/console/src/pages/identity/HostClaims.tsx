import { api, type Schemas } from "../../api/client";
import { ConfirmButton, FormDialog, RowButton } from "../../ui/dialog";
import { Heading } from "../../ui/Page";
import { PagedTable } from "../../ui/PagedTable";
import { Literal, Status } from "../../ui/values";

function Decisions({ host: { name, tenant, approved } }: { host: Schemas["HostView"] }) {
  const params = { path: { name } };
  const approve = () => api.POST("/hosts/{name}/approve", { params, body: { tenant } });
  return (
    <>
      {!approved && (
        <RowButton label="Approve">
          <FormDialog title={`Approve ${name}?`} verb="Approve" submit={approve}>
            Check that tenant {tenant} owns this name. Its authenticators then receive the credentials of clients that
            connect to it.
          </FormDialog>
        </RowButton>
      )}
      <ConfirmButton
        verb={approved ? "Delete" : "Reject"}
        subject={name}
        submit={() => api.DELETE("/hosts/{name}", { params })}
      >
        Tenant {tenant} loses the name, and its certificate and key are deleted.
      </ConfirmButton>
    </>
  );
}

/** For the global operator. */
export const HostClaims = () => (
  <>
    <Heading>Host names of all tenants</Heading>
    <PagedTable
      label="Host names"
      empty="No tenant claims a host name."
      load={(query) => api.GET("/hosts", { params: { query } })}
      rowKey={(host) => host.name}
      columns={{
        Name: ({ name }) => <Literal>{name}</Literal>,
        Tenant: ({ tenant }) => tenant,
        State: ({ approved }) => (
          <Status color={approved ? "green" : "yellow"}>{approved ? "Approved" : "Awaiting approval"}</Status>
        ),
      }}
      actions={(host) => <Decisions host={host} />}
    />
  </>
);
