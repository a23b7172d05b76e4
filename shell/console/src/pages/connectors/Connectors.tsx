import { Anchor, Text } from "@mantine/core";
import type { ReactNode } from "react";
import { api, ifMatch } from "../../api/client";
import { href, useRoute } from "../../app/route";
import { useScope } from "../../app/scope";
import { ConfirmButton, DialogButton, FormDialog, RowButton } from "../../ui/dialog";
import { formatAge, formatCount } from "../../ui/format";
import { Note, Page } from "../../ui/Page";
import { PagedTable } from "../../ui/PagedTable";
import { Detail, Locked, Status } from "../../ui/values";
import { ConnectorForm } from "./ConnectorForm";
import { DeadLetters } from "./DeadLetters";
import { ConnectionTest, ConnectorDetails } from "./dialogs";
import { typeOf, TYPES, type Connector } from "./keys";

const STATES = {
  connected: <Status color="green">Connected</Status>,
  connecting: <Status color="blue">Connecting</Status>,
  retrying: <Status color="red">Retrying</Status>,
  standby: <Status color="yellow">Standby</Status>,
  disabled: <Status color="gray">Disabled</Status>,
};

function Changes({ connector }: { connector: Connector }) {
  const { tenant } = useScope();
  const { name } = connector;
  const target = { params: { path: { tenant, name } }, headers: ifMatch(connector) };
  const enabled = connector.settings.enabled !== false;
  const verb = enabled ? "Disable" : "Enable";
  const toggle = () =>
    api.PATCH("/tenants/{tenant}/connectors/{name}", { ...target, body: { settings: { enabled: !enabled } } });
  return (
    <>
      <RowButton label="Edit">
        <ConnectorForm connector={connector} />
      </RowButton>
      <RowButton label={verb}>
        <FormDialog title={`${verb} ${name}?`} verb={verb} submit={toggle}>
          {enabled
            ? "The connector stops contacting its target and keeps its backlog."
            : "The connector contacts its target and sends its backlog."}
        </FormDialog>
      </RowButton>
      <ConfirmButton
        verb="Delete"
        subject={name}
        submit={() => api.DELETE("/tenants/{tenant}/connectors/{name}", target)}
      >
        Its backlog is deleted too, along with its dead letters, so those messages never reach the target. To keep them,
        disable it instead.
      </ConfirmButton>
    </>
  );
}

function LastError({ connector: { last_error, last_error_at } }: { connector: Connector }) {
  if (!last_error) return "–";
  return (
    <div className="last-error">
      <Text size="xs" lineClamp={3} title={last_error}>
        {last_error}
      </Text>
      {last_error_at && <Detail>{formatAge(last_error_at)} ago</Detail>}
    </div>
  );
}

/** A stall takes precedence, because a connector can be connected and still deliver nothing. */
function State({ connector: { state, node, stalled_since } }: { connector: Connector }): ReactNode {
  return (
    <>
      {stalled_since ? <Status color="red">Stalled</Status> : STATES[state]}
      {stalled_since && (
        <Detail>
          for {formatAge(stalled_since)}, {state}
        </Detail>
      )}
      {node && <Detail>on {node}</Detail>}
    </>
  );
}

export function Connectors(): ReactNode {
  const name = useRoute().params.get("dead-letters");
  return name ? <DeadLetters name={name} /> : <ConnectorList />;
}

function ConnectorList(): ReactNode {
  const { tenant } = useScope();
  return (
    <Page
      title="Connectors"
      summary="MQTT bridges, webhooks, Kafka, NATS and PostgreSQL. Messages wait in a backlog until the target acknowledges them."
      actions={
        <DialogButton label="New connector">
          <ConnectorForm />
        </DialogButton>
      }
    >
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
          State: (connector) => <State connector={connector} />,
          Backlog: ({ backlog, oldest }) => (
            <>
              {backlog == null ? "–" : formatCount(backlog)}
              {oldest && <Detail>oldest {formatAge(oldest)}</Detail>}
            </>
          ),
          Delivered: ({ delivered, filtered }) => (
            <>
              {formatCount(delivered)}
              {!!filtered && <Detail>{formatCount(filtered)} filtered</Detail>}
            </>
          ),
          Dropped: ({ dropped }) => formatCount(dropped),
          "Dead letters": ({ name }) => (
            <Anchor
              inherit
              href={href("connectors", { tenant, "dead-letters": name })}
              aria-label={`View dead letters of ${name}`}
            >
              View
            </Anchor>
          ),
          "Last error": (connector) => <LastError connector={connector} />,
        }}
        actions={(connector) => (
          <>
            <RowButton label="Test" needs="operator">
              <ConnectionTest connector={connector} />
            </RowButton>
            {connector.owner === "file" ? <Locked /> : <Changes connector={connector} />}
          </>
        )}
      />
      <Note>
        Select a name for its settings, all counters, a preview and Rewind. Counters restart with the node. A stalled
        connector has a backlog but is delivering none of it.
      </Note>
    </Page>
  );
}
