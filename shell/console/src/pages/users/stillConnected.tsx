import { api, bodyOf, hasCode, type Schemas } from "../../api/client";
import type { Page } from "../../api/paging";
import { FormDialog, warningsDialog } from "../../ui/dialog";
import { formatCount } from "../../ui/format";
import { useCloseSignal } from "../../ui/useCloseSignal";
import { Literals } from "../../ui/values";

const CLIENTS_SHOWN = 5;

async function findClients(tenant: string, users: string[]): Promise<string[]> {
  const names = new Set(users);
  const user = users.length === 1 ? users[0] : undefined;
  const clients: string[] = [];
  let after: string | undefined;
  do {
    const query = { user, connected: true, limit: 1000, after };
    const page: Page<Schemas["SessionView"]> = await bodyOf(
      api.GET("/tenants/{tenant}/sessions", { params: { path: { tenant }, query } }),
    );
    if (page.missing?.length) throw new Error(`No response from ${page.missing.join(", ")}.`);
    clients.push(...page.items.filter((session) => names.has(session.user ?? "")).map((session) => session.client));
    after = page.next ?? undefined;
  } while (after);
  return clients;
}

function DisconnectForm({ tenant, clients }: { tenant: string; clients: string[] }) {
  const closeSignal = useCloseSignal();
  async function disconnect() {
    for (const client of clients) {
      if (closeSignal().aborted) return;
      try {
        await api.POST("/tenants/{tenant}/sessions/{client}/disconnect", { params: { path: { tenant, client } } });
      } catch (error) {
        if (!hasCode(error, "not_connected") && !hasCode(error, "missing")) throw error;
      }
    }
  }
  const subject = clients.length === 1 ? "1 client is" : `${formatCount(clients.length)} clients are`;
  return (
    <FormDialog danger title={`${subject} still connected`} verb="Disconnect" submit={disconnect}>
      The change is saved, but applies only from the next login. Open connections keep their permissions.
      <Literals values={clients.slice(0, CLIENTS_SHOWN)} />
      {clients.length > CLIENTS_SHOWN && `and ${formatCount(clients.length - CLIENTS_SHOWN)} more`}
    </FormDialog>
  );
}

/** The dialog that follows disabling or deleting users, or null if none of their clients is connected. */
export async function stillConnectedDialog(tenant: string, users: string[]) {
  try {
    const clients = await findClients(tenant, users);
    return clients.length > 0 ? <DisconnectForm tenant={tenant} clients={clients} /> : null;
  } catch (error) {
    // The change itself has succeeded, so its form must not report a failure.
    return warningsDialog([`Clients may still be connected, but could not be listed: ${(error as Error).message}`]);
  }
}
