import { api } from "../../api/client";
import { logOut } from "../../api/login";
import { useScope, useTenantFilter } from "../../app/scope";
import { Warning } from "../../ui/alerts";
import { FormDialog, RowButton } from "../../ui/dialog";
import { Heading } from "../../ui/Page";
import { PagedTable } from "../../ui/PagedTable";
import { Literal, Status, Time } from "../../ui/values";
import { describeCaller } from "./Profile";

const HOW_TO_BLOCK = {
  Password: "delete the account or change its password",
  "Single sign-on": "first remove the person's access at the identity provider",
  "API token": "revoke the token",
};

function EndLoginsButton({ who }: { who: string }) {
  const { name, method } = describeCaller(who);
  const isOwn = useScope().caller.who === who;
  async function endLogins() {
    await api.DELETE("/console-logins/{who}", { params: { path: { who } } });
    if (isOwn) await logOut();
  }
  return (
    <RowButton label="End logins" color="red">
      <FormDialog danger title={`End the logins of ${name}?`} verb="End logins" submit={endLogins}>
        {isOwn && <Warning>This includes your own login.</Warning>}
        {who.startsWith("oidc:") && <Warning>This also revokes the API tokens that they have created.</Warning>}
        The logins end immediately, in every browser. To prevent a new one, {HOW_TO_BLOCK[method]}.
      </FormDialog>
    </RowButton>
  );
}

/** The people who are logged in to the console. Only admins may list them. */
export function Logins() {
  const tenant = useTenantFilter();
  return (
    <>
      <Heading>Logged in</Heading>
      <PagedTable
        label="Logged in"
        empty={tenant ? `Nobody is logged in to tenant ${tenant}.` : "Nobody is logged in."}
        inputs={[tenant]}
        load={(page) => api.GET("/console-logins", { params: { query: { ...page, tenant } } })}
        rowKey={(person) => JSON.stringify([person.who, person.tenant, person.role])}
        columns={{
          Name: (person) => <Literal>{describeCaller(person.who).name}</Literal>,
          Method: (person) => describeCaller(person.who).method,
          Scope: (person) => person.tenant ?? <Status color="blue">All tenants</Status>,
          Role: (person) => person.role,
          Logins: (person) => person.logins,
          Expires: (person) => <Time ms={person.expires} />,
        }}
        actions={(person) => <EndLoginsButton who={person.who} />}
      />
    </>
  );
}
