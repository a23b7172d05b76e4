import { Group } from "@mantine/core";
import { api, type Schemas } from "../api/client";
import { loadPage, type PageLoader } from "../api/paging";
import { replaceParams, useRoute } from "../app/route";
import { describeTenants, useTenantFilter } from "../app/scope";
import { downloadCsv, type Cell } from "../ui/csv";
import { Dialog, DialogButton, FormDialog, RowButton } from "../ui/dialog";
import { SearchField } from "../ui/fields";
import { Heading, Page } from "../ui/Page";
import { PagedTable } from "../ui/PagedTable";
import { CodeBlock, Literal, Status, Time } from "../ui/values";

type Entry = Schemas["Page_AuditObject"]["items"][number];

const ACTION_COLORS: Record<string, "green" | "red"> = { create: "green", delete: "red" };
const FILTERS = { object: "Object", who: "Caller", action: "Action, such as delete" };
/** The size of the whole log. */
const MAX_RECORDS = 10_000;

const asJson = (value: unknown) => (value == null ? null : JSON.stringify(value));

const CSV_COLUMNS: Record<string, (entry: Entry) => Cell> = {
  number: (entry) => entry.number,
  at: (entry) => new Date(entry.at).toISOString(),
  who: (entry) => entry.who,
  action: (entry) => entry.action,
  tenant: (entry) => entry.tenant,
  object: (entry) => entry.object,
  objects: (entry) => asJson(entry.objects),
  changes: (entry) => asJson(entry.changes),
  has_more_changes: (entry) => entry.has_more_changes,
  before: (entry) => asJson(entry.before),
  after: (entry) => asJson(entry.after),
};

function Snapshot({ title, value }: { title: string; value: unknown }) {
  return (
    value != null && (
      <>
        <Heading>{title}</Heading>
        <CodeBlock>{JSON.stringify(value, null, 2)}</CodeBlock>
      </>
    )
  );
}

function ExportButton({ load }: { load: PageLoader<Entry> }) {
  async function download() {
    const { items } = await loadPage(load, MAX_RECORDS);
    const rows = items.map((entry) => Object.values(CSV_COLUMNS).map((cell) => cell(entry)));
    downloadCsv("audit.csv", [Object.keys(CSV_COLUMNS), ...rows]);
  }
  return (
    <DialogButton label="Export CSV" variant="default" needs="viewer">
      <FormDialog title="Export the audit log" verb="Download" submit={download}>
        The file lists every change that matches the filters, newest first.
      </FormDialog>
    </DialogButton>
  );
}

export function Audit() {
  const tenant = useTenantFilter();
  const { params } = useRoute();
  const filters = Object.fromEntries(Object.keys(FILTERS).map((name) => [name, params.get(name) ?? undefined]));
  const load: PageLoader<Entry> = (page) => api.GET("/audit", { params: { query: { ...page, ...filters, tenant } } });
  return (
    <Page
      title="Audit"
      summary={`Admin changes in ${describeTenants(tenant)}, newest first.`}
      actions={<ExportButton load={load} />}
    >
      <Group gap="xs">
        {Object.entries(FILTERS).map(([name, label]) => (
          <SearchField
            key={name}
            label={label}
            initial={filters[name]}
            onSearch={(text) => replaceParams({ [name]: text })}
          />
        ))}
      </Group>
      <PagedTable
        label="Audit log"
        empty={Object.values(filters).some(Boolean) ? "No change matches." : "No changes recorded."}
        inputs={[tenant, filters]}
        load={load}
        columns={{
          Time: (record) => <Time ms={record.at} />,
          Action: (record) => <Status color={ACTION_COLORS[record.action] ?? "blue"}>{record.action}</Status>,
          Object: (record) => <Literal>{record.object}</Literal>,
          Tenant: (record) => record.tenant ?? "–",
          By: (record) => <Literal>{record.who}</Literal>,
        }}
        actions={({ object, objects, before, after, changes, has_more_changes }) =>
          (before ?? after ?? objects) != null && (
            <RowButton label="Details" needs="viewer">
              <Dialog title={object}>
                <Snapshot title={has_more_changes ? "First changes" : "Changes"} value={changes} />
                <Snapshot title="Users" value={objects} />
                <Snapshot title="Before" value={before} />
                <Snapshot title="After" value={after} />
              </Dialog>
            </RowButton>
          )
        }
      />
    </Page>
  );
}
