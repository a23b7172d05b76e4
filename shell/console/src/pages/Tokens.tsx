import { useQuery } from "@tanstack/react-query";
import { api, bodyOf, hasCode, type Schemas } from "../api/client";
import { logIn } from "../api/login";
import { loadPage } from "../api/paging";
import { useScope, useTenantFilter, type Role } from "../app/scope";
import { Warning } from "../ui/alerts";
import { CopyButton } from "../ui/CopyButton";
import { ConfirmButton, Dialog, DialogButton, FormDialog } from "../ui/dialog";
import { ExpiryField, RoleField, TenantField } from "../ui/fields";
import type { FormValues } from "../ui/form";
import { TextInput } from "../ui/inputs";
import { Page } from "../ui/Page";
import { PagedTable } from "../ui/PagedTable";
import { CodeBlock, Literal, Status, Time } from "../ui/values";

function Secret({ created }: { created: Schemas["CreatedToken"] }) {
  return (
    <Dialog hasSecret title="Token created">
      Save this token now. It cannot be shown again.
      <CodeBlock>{created.token}</CodeBlock>
      {created.bootstrap_revoked && <Warning>This token replaces the bootstrap token, which is now revoked.</Warning>}
      <CopyButton value={created.token} />
    </Dialog>
  );
}

async function create(form: FormValues) {
  const body = {
    description: form.text("description"),
    tenant: form.optional("tenant"),
    role: form.text("role") as Role,
    expires_in: form.number("expires_in"),
  };
  const created = await bodyOf(api.POST("/tokens", { body }));
  if (created.bootstrap_revoked) {
    // If this tab was using the bootstrap token, continue with its replacement.
    await api
      .GET("/scope")
      .catch((error: unknown) => (hasCode(error, "token_unknown") ? logIn({ token: created.token }) : undefined))
      // The secret must be shown even if that fails.
      .catch(() => undefined);
  }
  return <Secret created={created} />;
}

function TokenForm() {
  const { selectedTenant } = useScope();
  return (
    <FormDialog title="New token" verb="Create" submit={create}>
      <TextInput name="description" label="Description" data-autofocus />
      <div className="columns">
        <TenantField initial={selectedTenant} />
        <ExpiryField />
      </div>
      <RoleField initial="admin" />
    </FormDialog>
  );
}

const isGlobalAdmin = (token: Schemas["TokenView"]) => !token.tenant && token.role === "admin";

/** Returns a test for the broker's rule that one global admin token without an expiry must remain. */
function useIsLastToken(enabled: boolean) {
  const { data } = useQuery({
    queryKey: ["all-tokens"],
    queryFn: () => loadPage((query) => api.GET("/tokens", { params: { query } }), Infinity),
    enabled,
  });
  const permanent = data?.items.filter((token) => isGlobalAdmin(token) && !token.expires);
  return (token: Schemas["TokenView"]) => isGlobalAdmin(token) && permanent?.every(({ id }) => id === token.id);
}

export function Tokens() {
  const tenant = useTenantFilter();
  const isLastToken = useIsLastToken(!tenant);
  return (
    <Page
      title="Tokens"
      summary="Access to this console, the admin API and the command line."
      actions={
        <DialogButton label="New token">
          <TokenForm />
        </DialogButton>
      }
    >
      <PagedTable
        label="Tokens"
        empty={tenant ? `Tenant ${tenant} has no tokens.` : "No tokens."}
        inputs={[tenant]}
        load={(page) => api.GET("/tokens", { params: { query: { ...page, tenant } } })}
        rowKey={(token) => token.id}
        columns={{
          ID: (token) => <Literal>{token.id}</Literal>,
          Description: (token) => token.description || "–",
          Scope: (token) => token.tenant ?? <Status color="blue">All tenants</Status>,
          Role: (token) => token.role,
          Created: (token) => <Time ms={token.created} />,
          Expires: (token) => <Time ms={token.expires} absent="Never" />,
        }}
        actions={(token) => (
          <ConfirmButton
            verb="Revoke"
            subject={token.description || token.id}
            unavailable={isLastToken(token) && "Create another admin token for all tenants first, without an expiry."}
            submit={() => api.DELETE("/tokens/{id}", { params: { path: { id: token.id } } })}
          >
            The token stops working immediately, and consoles that use it are logged out.
          </ConfirmButton>
        )}
      />
    </Page>
  );
}
