import { useDenial } from "../../api/nodeRules";
import { ConfirmButton, FormDialog, RowButton } from "../../ui/dialog";
import { Locked } from "../../ui/values";
import { ConnectorForm } from "./ConnectorForm";
import { ConnectionTest } from "./dialogs";
import { changeConnector, deleteConnector } from "./requests";
import { subscriptionsOf } from "./subscriptions";
import type { Connector } from "./types";

interface Props {
  /** Null for the definition of a shared connector. */
  tenant: string | null;
  connector: Connector;
  onDeleted?: () => void;
}

function Changes({ tenant, connector, onDeleted }: Props) {
  const { name } = connector;
  const enabled = connector.settings.enabled !== false;
  const verb = enabled ? "Disable" : "Enable";
  const backlog = tenant ? "its backlog" : "each tenant's backlog";
  const denial = useDenial(enabled ? [] : subscriptionsOf(tenant, name, connector.settings));
  const toggle = () => changeConnector(tenant, connector, { enabled: !enabled });
  return (
    <>
      <RowButton label="Edit">
        <ConnectorForm tenant={tenant} connector={connector} />
      </RowButton>
      <RowButton label={verb} unavailable={denial}>
        <FormDialog title={`${verb} ${name}?`} verb={verb} submit={toggle}>
          {enabled
            ? `The connector stops contacting its target and keeps ${backlog}.`
            : `The connector contacts its target and sends ${backlog}.`}
        </FormDialog>
      </RowButton>
      <ConfirmButton verb="Delete" subject={name} submit={() => deleteConnector(tenant, connector).then(onDeleted)}>
        {tenant ? "Its" : "Each tenant's"} backlog is deleted too, along with its dead letters, so those messages never
        reach the target. To keep them, disable it instead.
      </ConfirmButton>
    </>
  );
}

export function ConnectorActions({ tenant, connector, onDeleted }: Props) {
  return (
    <>
      <RowButton label="Test" needs="operator">
        <ConnectionTest tenant={tenant} connector={connector} />
      </RowButton>
      {tenant && connector.shared ? (
        <Locked by="Shared connector" />
      ) : connector.owner === "file" ? (
        <Locked />
      ) : (
        <Changes tenant={tenant} connector={connector} onDeleted={onDeleted} />
      )}
    </>
  );
}
