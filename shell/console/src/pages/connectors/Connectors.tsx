import type { ReactNode } from "react";
import { api } from "../../api/client";
import { useRoute } from "../../app/route";
import { useIsLockedOut, useScope } from "../../app/scope";
import { DialogButton, RowButton } from "../../ui/dialog";
import { formatCount } from "../../ui/format";
import { Note, Page } from "../../ui/Page";
import { PagedTable } from "../../ui/PagedTable";
import { Detail, Locked } from "../../ui/values";
import { ClientDetail } from "../clients/ClientDetail";
import { ACTIVITY_COLUMNS, DeadLettersLink, lastErrorOf } from "./columns";
import { ConnectorActions } from "./ConnectorActions";
import { ConnectorForm } from "./ConnectorForm";
import { DeadLetters } from "./DeadLetters";
import { HoldNotice } from "./HoldNotice";
import { ConnectorDetails } from "./dialogs";
import { typeOf, TYPES } from "./types";

export function Connectors(): ReactNode {
  const { params } = useRoute();
  const client = params.get("client");
  if (client) return <ClientDetail client={client} />;
  const name = params.get("dead-letters");
  return name ? <DeadLetters name={name} /> : <ConnectorList />;
}

function ConnectorList(): ReactNode {
  const { tenant } = useScope();
  const isLockedOut = useIsLockedOut();
  return (
    <Page
      title="Connectors"
      summary="MQTT bridges, webhooks, Kafka, NATS and PostgreSQL. Messages wait in a backlog until the target acknowledges them."
      actions={
        <DialogButton label="New connector">
          <ConnectorForm tenant={tenant} />
        </DialogButton>
      }
    >
      <HoldNotice />
      <PagedTable
        label="Connectors"
        empty="This tenant has no connectors."
        inputs={[tenant]}
        load={(query) => api.GET("/tenants/{tenant}/connectors", { params: { path: { tenant }, query } })}
        rowKey={(connector) => connector.name}
        columns={{
          Name: (connector) => (
            <>
              <RowButton label={connector.name} needs="viewer" px={0} bd={0} radius={0}>
                <ConnectorDetails connector={connector} />
              </RowButton>
              <Detail>{TYPES[typeOf(connector)].label}</Detail>
            </>
          ),
          ...ACTIVITY_COLUMNS,
          "Dead letters": ({ name, locked, dead_letters = 0 }) =>
            isLockedOut({ locked }) ? (
              `${formatCount(dead_letters)} stored`
            ) : (
              <DeadLettersLink tenant={tenant} name={name} count={dead_letters} />
            ),
          "Last error": lastErrorOf,
        }}
        actions={(connector) =>
          isLockedOut(connector) ? (
            <Locked by="Managed by the operator" />
          ) : (
            <ConnectorActions tenant={tenant} connector={connector} />
          )
        }
      />
      <Note>
        Select a name for its settings, all counters, a preview and Rewind. Counters restart with the node. A stalled
        connector has a backlog but is delivering none of it. Waiting messages are in the side queue, because their
        topics have failed. Duplicates were skipped by a target that already had their ID.
      </Note>
    </Page>
  );
}
