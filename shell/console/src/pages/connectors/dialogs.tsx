import { Alert } from "@mantine/core";
import { useQuery } from "@tanstack/react-query";
import { ON_DEMAND } from "../../api/cache";
import { api, bodyOf } from "../../api/client";
import { useScope } from "../../app/scope";
import { ErrorAlert } from "../../ui/alerts";
import { Dialog } from "../../ui/dialog";
import { formatCount } from "../../ui/format";
import { Heading, Loading, Note } from "../../ui/Page";
import { CodeBlock, Facts, Time } from "../../ui/values";
import { ClientLink } from "../clients/ClientLink";
import { typeOf, TYPES, type Connector } from "./keys";

export function ConnectorDetails({ connector }: { connector: Connector }) {
  const { last_error, last_error_at, stalled_since } = connector;
  const settings = Object.entries(connector.settings).map(([key, value]) => `${key} = ${JSON.stringify(value)}`);
  return (
    <Dialog title={connector.name}>
      <Facts
        facts={{
          Type: TYPES[typeOf(connector)].label,
          Session: <ClientLink client={connector.client_id} />,
          "Stalled since": stalled_since ? <Time ms={stalled_since} /> : null,
          Delivered: formatCount(connector.delivered),
          "Received from the target": formatCount(connector.received),
          "Dead letters": formatCount(connector.dead_lettered),
          Dropped: formatCount(connector.dropped),
          "Last error": last_error,
          "Time of the error": last_error_at ? <Time ms={last_error_at} /> : null,
        }}
      />
      <Heading>Settings</Heading>
      <CodeBlock>{settings.join("\n")}</CodeBlock>
    </Dialog>
  );
}

/** Tests the stored settings once, when it opens. */
export function ConnectionTest({ connector: { name, type } }: { connector: Connector }) {
  const { tenant } = useScope();
  const { data, error, isPending } = useQuery({
    queryKey: ["connector-test", tenant, name],
    queryFn: () => bodyOf(api.POST("/tenants/{tenant}/connectors/{name}/test", { params: { path: { tenant, name } } })),
    ...ON_DEMAND,
    gcTime: 0,
  });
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
          title={`${error ? "Cannot connect" : "Connected"} to ${address}`}
        >
          {error}
        </Alert>
      ))}
      <Note>
        {type === "http"
          ? "The test checks only TCP and TLS. It sends no request, so it does not check the path or credentials."
          : "The test connects and logs in. It sends no message."}
      </Note>
    </Dialog>
  );
}
