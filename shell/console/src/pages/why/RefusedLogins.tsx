import { api, type Schemas } from "../../api/client";
import { useScope } from "../../app/scope";
import type { TableProps } from "../../ui/DataTable";
import { formatCount } from "../../ui/format";
import { Heading } from "../../ui/Page";
import { PagedTable } from "../../ui/PagedTable";
import { Literal, Time } from "../../ui/values";
import { ClientLink } from "../clients/ClientLink";
import { RefusalReasons } from "./RefusalReasons";

const COLUMNS: TableProps<Schemas["RefusedLogin"]>["columns"] = {
  "Client ID": (login) => <ClientLink client={login.client_id} />,
  Reason: (login) => <RefusalReasons reasons={login.reasons} user={login.user} />,
  User: (login) => <Literal>{login.user}</Literal>,
  Address: (login) => (
    <>
      <Literal>{login.address}</Literal>
      {login.node && ` via ${login.node}`}
    </>
  ),
  Attempts: (login) => formatCount(login.count),
  Last: (login) => <Time ms={login.last} />,
};

export function RefusedLogins() {
  const { tenant, isGlobal } = useScope();
  return (
    <>
      <PagedTable
        label="Refused logins"
        empty="No login to this tenant was refused since startup."
        inputs={[tenant]}
        load={() => api.GET("/tenants/{tenant}/logins/refused", { params: { path: { tenant } } })}
        columns={COLUMNS}
      />
      {isGlobal && (
        <>
          <Heading>Unknown tenant</Heading>
          <PagedTable
            label="Refused logins with an unknown tenant"
            empty="No login with an unknown tenant was refused since startup."
            load={() => api.GET("/logins/refused")}
            columns={COLUMNS}
          />
        </>
      )}
    </>
  );
}
