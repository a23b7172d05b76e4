import { Anchor, Text } from "@mantine/core";
import type { ReactNode } from "react";
import { api, bodyOf, ifMatch } from "../../api/client";
import { useDenial } from "../../api/nodeRules";
import { href, useRoute } from "../../app/route";
import { useIsLockedOut, useScope } from "../../app/scope";
import { ConfirmButton, DialogButton, FormDialog, RowButton, warningsDialog } from "../../ui/dialog";
import { formatAge, formatCount } from "../../ui/format";
import { Note, Page } from "../../ui/Page";
import { PagedTable } from "../../ui/PagedTable";
import { Detail, Locked, Status } from "../../ui/values";
import { ClientDetail } from "../clients/ClientDetail";
import { ConnectorForm } from "./ConnectorForm";
import { DeadLetters } from "./DeadLetters";
import { ConnectionTest, ConnectorDetails } from "./dialogs";
import { typeOf, TYPES, type Connector } from "./types";
import { subscriptionsOf } from "./subscriptions";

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
  const denial = useDenial(enabled ? [] : subscriptionsOf(tenant, name, connector.settings));
  async function toggle(): Promise<ReactNode> {
    const body = { settings: { enabled: !enabled } };
    const { warnings } = await bodyOf(api.PATCH("/tenants/{tenant}/connectors/{name}", { ...target, body }));
    return enabled ? null : warningsDialog(warnings);
  }
  return (
    <>
      <RowButton label="Edit">
        <ConnectorForm connector={connector} />
      </RowButton>
      <RowButton label={verb} unavailable={denial}>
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

/** Green means delivering or idle. A connector can be connected and still deliver nothing. */
export function statusOf(connector: Connector): ReactNode {
  const { state, stalled_since, waiting, delivered, received, dead_lettered, dead_letters, dropped } = connector;
  if (stalled_since) return <Status color="red">Stalled</Status>;
  if (state !== "connected") return STATES[state];
  if (connector.rejecting) return <Status color="red">Target rejects all</Status>;
  if (waiting) return <Status color="yellow">Topics failing</Status>;
  // The drops of a connector that receives messages may be inbound.
  const hasFailures = dead_lettered || dead_letters || (dropped && !received);
  if (hasFailures && !delivered) return <Status color="yellow">None delivered</Status>;
  return STATES.connected;
}

function State({ connector }: { connector: Connector }): ReactNode {
  const { state, node, stalled_since } = connector;
  return (
    <>
      {statusOf(connector)}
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
          Backlog: ({ backlog, waiting, oldest }) => (
            <>
              {backlog == null ? "–" : formatCount(backlog)}
              {!!waiting && <Detail>{formatCount(waiting)} waiting</Detail>}
              {oldest && <Detail>oldest {formatAge(oldest)}</Detail>}
            </>
          ),
          Delivered: ({ delivered, filtered, duplicates }) => (
            <>
              {formatCount(delivered)}
              {!!filtered && <Detail>{formatCount(filtered)} filtered</Detail>}
              {!!duplicates && (
                <Detail>
                  {formatCount(duplicates)} {duplicates === 1 ? "duplicate" : "duplicates"}
                </Detail>
              )}
            </>
          ),
          Dropped: ({ dropped }) => formatCount(dropped),
          "Dead letters": ({ name, locked, dead_letters = 0 }) =>
            isLockedOut({ locked }) ? (
              `${formatCount(dead_letters)} stored`
            ) : (
              <Anchor
                inherit
                href={href("connectors", { tenant, "dead-letters": name })}
                aria-label={`View dead letters of ${name}: ${formatCount(dead_letters)} stored`}
              >
                {formatCount(dead_letters)} stored
              </Anchor>
            ),
          "Last error": (connector) => <LastError connector={connector} />,
        }}
        actions={(connector) =>
          isLockedOut(connector) ? (
            <Locked by="Managed by the operator" />
          ) : (
            <>
              <RowButton label="Test" needs="operator">
                <ConnectionTest tenant={tenant} connector={connector} />
              </RowButton>
              {connector.owner === "file" ? <Locked /> : <Changes connector={connector} />}
            </>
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
