import { Alert } from "@mantine/core";
import { useQuery } from "@tanstack/react-query";
import { ON_DEMAND } from "../../api/cache";
import { useIsLockedOut, useScope } from "../../app/scope";
import { ErrorAlert } from "../../ui/alerts";
import { Dialog } from "../../ui/dialog";
import { formatCount } from "../../ui/format";
import { Loading, Note } from "../../ui/Page";
import { DialogTabs } from "../../ui/tabs";
import { Facts, Time } from "../../ui/values";
import { ClientLink } from "../clients/ClientLink";
import { Preview } from "./Preview";
import { sharedName, testConnector } from "./requests";
import { RewindButton } from "./RewindForm";
import { SettingList } from "./SettingList";
import { SharedLink } from "./SharedLink";
import { TableDefinition } from "./TableDefinition";
import { typeOf, TYPES, type Connector } from "./types";

/** `tenant` is null for the definition of a shared connector. */
export function settingTabs(tenant: string | null, connector: Connector) {
  const { name, ddl } = connector;
  return {
    Settings: <SettingList connector={connector} />,
    ...(ddl && {
      Table: (
        <TableDefinition ddl={ddl}>The connector does not create its table. Run this statement once.</TableDefinition>
      ),
    }),
    Preview: <Preview tenant={tenant} name={name} type={typeOf(connector)} />,
  };
}

export function ConnectorDetails({ connector }: { connector: Connector }) {
  const { tenant } = useScope();
  const shared = sharedName(connector.name);
  const { last_error, last_error_at, stalled_since } = connector;
  const isLockedOut = useIsLockedOut()(connector);
  return (
    <Dialog title={connector.name}>
      <Facts
        facts={{
          Type: TYPES[typeOf(connector)].label,
          Session: isLockedOut ? connector.client_id : <ClientLink client={connector.client_id} />,
          "Stalled since": stalled_since ? <Time ms={stalled_since} /> : null,
          "Waiting in the side queue": formatCount(connector.waiting ?? 0),
          Delivered: formatCount(connector.delivered),
          "Skipped as duplicates": formatCount(connector.duplicates ?? 0),
          "Filtered by the condition": formatCount(connector.filtered ?? 0),
          "Received from the target": formatCount(connector.received),
          "Dead letters produced": formatCount(connector.dead_lettered),
          "Dead letters stored": formatCount(connector.dead_letters ?? 0),
          Dropped: formatCount(connector.dropped),
          "Last error": last_error,
          "Time of the error": last_error_at ? <Time ms={last_error_at} /> : null,
        }}
      />
      {isLockedOut ? (
        <Note>The operator manages this connector. Its settings and errors are not shown.</Note>
      ) : (
        <>
          {shared && (
            <Note>
              This is the tenant's part of the <SharedLink name={shared}>shared connector {shared}</SharedLink>. Change
              its settings there.
            </Note>
          )}
          {connector.locked && <Note>This connector is locked: the tenant sees only its state and counters.</Note>}
          <RewindButton connector={connector} />
          <DialogTabs tabs={settingTabs(tenant, connector)} />
        </>
      )}
    </Dialog>
  );
}

/** Tests the stored settings once, when it opens. */
export function ConnectionTest({ tenant, connector }: { tenant: string | null; connector: Connector }) {
  const { name } = connector;

  const { data, error, isPending } = useQuery({
    queryKey: ["connector-test", tenant, name],
    // A refresh of the page's data must not send another test message.
    staleTime: "static",
    queryFn: () => testConnector({ tenant, name }),
    ...ON_DEMAND,
    gcTime: 0,
  });
  // A PostgreSQL test can also fail after connecting, because of the table.
  const connectFailure = connector.type === "postgres" ? "Cannot write to" : "Cannot connect to";
  const failure = data?.sent_message ? "The test message did not reach" : connectFailure;
  const success = data?.sent_message ? "Sent a test message to" : "Connected to";
  return (
    <Dialog title={`Connection test of ${name}`}>
      <ErrorAlert error={error} />
      {isPending && <Loading />}
      {data?.addresses.length === 0 && <Alert color="green" title="The bridge is connected" />}
      {data?.addresses.map(({ address, error }, index) => (
        <Alert
          key={index}
          className="wrap"
          color={error ? "red" : "green"}
          title={`${error ? failure : success} ${address}`}
        >
          {error}
        </Alert>
      ))}
      {data?.sent_message && data.ok && (
        <Note>Check that it appears: some services accept a message without showing it.</Note>
      )}
      {data && !data.sent_message && (
        <Note>{TYPES[typeOf(connector)].testScope ?? "The test connects and logs in. It sends no message."}</Note>
      )}
    </Dialog>
  );
}
