import type { ReactNode } from "react";
import { api, ifMatch, type Schemas } from "../../api/client";
import { RowWarnings } from "../../ui/alerts";
import { ConfirmButton, DialogButton, RowButton } from "../../ui/dialog";
import { formatCount, formatDuration } from "../../ui/format";
import { Page } from "../../ui/Page";
import { PagedTable } from "../../ui/PagedTable";
import { Detail, Literal, Literals, Locked, Status, Time } from "../../ui/values";
import { ListenerForm } from "./forms";
import { ClientCertificates, TlsDetails, TlsForm } from "./tls";

/** It gives no warning of its own, because the alarm depends on the certificate's lifetime. */
function describeExpiry(ms: number): ReactNode {
  const left = ms - Date.now();
  if (left <= 0) return <Status color="red">Expired</Status>;
  return <Detail>in {formatDuration(left)}</Detail>;
}

function Actions({ listener }: { listener: Schemas["ListenerView"] }) {
  const { name, owner, tls } = listener;
  const details = tls && (
    <RowButton label="Show TLS" needs="viewer">
      <TlsDetails listener={listener} tls={tls} />
    </RowButton>
  );
  if (owner === "file") {
    return (
      <>
        {details}
        <Locked />
      </>
    );
  }
  return (
    <>
      {details}
      {tls && (
        <RowButton label="Edit TLS">
          <TlsForm listener={listener} tls={tls} />
        </RowButton>
      )}
      <ConfirmButton
        verb="Delete"
        subject={name}
        submit={() => api.DELETE("/listeners/{name}", { params: { path: { name } }, headers: ifMatch(listener) })}
      >
        The port closes. Existing connections stay open.
      </ConfirmButton>
    </>
  );
}

export function Listeners() {
  return (
    <Page
      title="Listeners"
      summary="The addresses that accept MQTT connections."
      actions={
        <DialogButton label="New listener">
          <ListenerForm />
        </DialogButton>
      }
    >
      <PagedTable
        label="Listeners"
        empty="No listeners."
        load={(query) => api.GET("/listeners", { params: { query } })}
        rowKey={(listener) => listener.name}
        columns={{
          Name: (listener) => (
            <>
              <Literal>{listener.name}</Literal>
              <div>
                <Status color="blue">{listener.kind}</Status>
              </div>
            </>
          ),
          Addresses: (listener) => (
            <>
              <Literals values={listener.addresses} />
              {listener.max_connections ? <Detail>Up to {formatCount(listener.max_connections)} clients</Detail> : null}
              <RowWarnings warnings={listener.warnings} />
            </>
          ),
          Tenant: (listener) => listener.tenant ?? "All",
          "Certificate expires": ({ certificate_expires: ms }) => (
            <>
              <Time dateOnly ms={ms} /> {ms != null && describeExpiry(ms)}
            </>
          ),
          "Client certificate": (listener) => <ClientCertificates tls={listener.tls} />,
          Authenticators: (listener) => (
            <>
              {listener.authenticators.join(" → ") || "None"}
              {listener.allow_anonymous && <Detail>or anonymous</Detail>}
            </>
          ),
        }}
        actions={(listener) => <Actions listener={listener} />}
      />
    </Page>
  );
}
