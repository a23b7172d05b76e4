import { Group, NativeSelect } from "@mantine/core";
import { useState } from "react";
import { api } from "../../api/client";
import { useRoute } from "../../app/route";
import { useScope } from "../../app/scope";
import { SearchField } from "../../ui/fields";
import { formatCount } from "../../ui/format";
import { Page } from "../../ui/Page";
import { PagedTable } from "../../ui/PagedTable";
import { Literal, Time } from "../../ui/values";
import { ClientDetail, ConnectionState } from "./ClientDetail";
import { ClientLink } from "./ClientLink";

const STATES: Record<string, boolean | undefined> = { "Any state": undefined, Connected: true, Offline: false };

export function Clients() {
  const client = useRoute().params.get("client");
  return client ? <ClientDetail client={client} /> : <ClientList />;
}

function ClientList() {
  const { tenant } = useScope();
  const [prefix, setPrefix] = useState<string>();
  const [user, setUser] = useState<string>();
  const [connected, setConnected] = useState<boolean>();
  const filters = { client_prefix: prefix, user, connected };
  return (
    <Page title="Clients" summary={`Connected clients and offline sessions of tenant ${tenant}.`}>
      <Group gap="xs">
        <SearchField label="Client ID starts with" onSearch={setPrefix} />
        <SearchField label="Exact user name" onSearch={setUser} />
        <NativeSelect
          aria-label="State"
          data={Object.keys(STATES)}
          onChange={(event) => setConnected(STATES[event.target.value])}
        />
      </Group>
      <PagedTable
        label="Clients"
        empty="No clients found. If one cannot connect, the Why page shows the reason."
        inputs={[tenant, filters]}
        load={(page) =>
          api.GET("/tenants/{tenant}/sessions", { params: { path: { tenant }, query: { ...page, ...filters } } })
        }
        columns={{
          "Client ID": (session) => <ClientLink client={session.client} />,
          State: (session) => <ConnectionState connected={session.connected} />,
          User: (session) => <Literal>{session.user}</Literal>,
          Type: (session) => session.client_type,
          Address: (session) => <Literal>{session.connection?.address}</Literal>,
          Subscriptions: (session) => formatCount(session.subscriptions),
          Queued: (session) => formatCount(session.queued),
          Since: (session) => <Time ms={session.connection?.since ?? session.away_since} />,
        }}
      />
    </Page>
  );
}
