import { useState } from "react";
import { loadPage, type PageLoader } from "../../api/paging";
import { useScope } from "../../app/scope";
import { MissingEdges } from "../../ui/alerts";
import { downloadCsv, type Cell } from "../../ui/csv";
import { Dialog, FormDialog } from "../../ui/dialog";
import { formatCount } from "../../ui/format";
import { useCloseSignal } from "../../ui/useCloseSignal";
import type { Client } from "./search";

const COLUMNS: Record<string, (client: Client) => Cell> = {
  client_id: (client) => client.client,
  connected: (client) => client.connected,
  user: (client) => client.user,
  client_type: (client) => client.client_type,
  address: (client) => client.connection?.address,
  node: (client) => client.node,
  subscriptions: (client) => client.subscriptions,
  backlog: (client) => client.backlog,
  dropped: (client) => client.dropped,
  since(client) {
    const ms = client.connection?.since ?? client.away_since;
    return ms && new Date(ms).toISOString();
  },
  last_disconnect: (client) => client.last_disconnect,
};

export function ExportForm({ load }: { load: PageLoader<Client> }) {
  const { tenant } = useScope();
  const [loaded, setLoaded] = useState(0);
  const closeSignal = useCloseSignal();

  async function download() {
    const rows: Cell[][] = [];
    const missing = new Set<string>();
    let after: string | undefined;
    do {
      const page = await loadPage(load, 1000, after);
      if (closeSignal().aborted) return;
      rows.push(...page.items.map((client) => Object.values(COLUMNS).map((cell) => cell(client))));
      page.missing?.forEach((edge) => missing.add(edge));
      setLoaded(rows.length);
      after = page.next ?? undefined;
    } while (after);
    downloadCsv(`clients-${tenant}.csv`, [Object.keys(COLUMNS), ...rows]);
    return (
      missing.size > 0 && (
        <Dialog title="Incomplete export">
          <MissingEdges edges={[...missing]} />
        </Dialog>
      )
    );
  }

  return (
    <FormDialog stoppable title="Export clients" verb="Download" submit={download}>
      The file lists every client that matches the filters, by client ID. Text that a spreadsheet would run as a formula
      gets a leading apostrophe.
      {loaded > 0 && <div role="status">{formatCount(loaded)} loaded</div>}
    </FormDialog>
  );
}
