import { api, ifMatch, type Schemas } from "../../api/client";
import { ConfirmButton, DialogButton, RowButton } from "../../ui/dialog";
import { yesNo } from "../../ui/format";
import { Page } from "../../ui/Page";
import { PagedTable } from "../../ui/PagedTable";
import { Literal, Locked, Status } from "../../ui/values";
import { CertificateForm, ListenerForm } from "./forms";

function Actions({ listener }: { listener: Schemas["ListenerView"] }) {
  const { name, kind, owner } = listener;
  if (owner === "file") return <Locked />;
  return (
    <>
      {(kind === "mqtts" || kind === "wss") && (
        <RowButton label="Certificate">
          <CertificateForm listener={listener} />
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
          Name: (listener) => <Literal>{listener.name}</Literal>,
          Protocol: (listener) => <Status color="blue">{listener.kind}</Status>,
          Addresses: (listener) => <Literal>{listener.addresses.join("\n")}</Literal>,
          Tenant: (listener) => listener.tenant ?? "All",
          Anonymous: (listener) => yesNo(listener.allow_anonymous),
          "Max. clients": (listener) => listener.max_connections || "–",
          Authenticators: (listener) => listener.authenticators.join(" → ") || "None",
        }}
        actions={(listener) => <Actions listener={listener} />}
      />
    </Page>
  );
}
