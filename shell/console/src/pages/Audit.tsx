import { api } from "../api/client";
import { describeTenants, useTenantFilter } from "../app/scope";
import { Dialog, RowButton } from "../ui/dialog";
import { Heading, Page } from "../ui/Page";
import { PagedTable } from "../ui/PagedTable";
import { CodeBlock, Literal, Status, Time } from "../ui/values";

const ACTION_COLORS: Record<string, "green" | "red"> = { create: "green", delete: "red" };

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

export function Audit() {
  const tenant = useTenantFilter();
  return (
    <Page title="Audit" summary={`Admin changes in ${describeTenants(tenant)}, newest first.`}>
      <PagedTable
        label="Audit log"
        empty="No changes recorded."
        inputs={[tenant]}
        load={(page) => api.GET("/audit", { params: { query: { ...page, tenant } } })}
        columns={{
          Time: (record) => <Time ms={record.at} />,
          Action: (record) => <Status color={ACTION_COLORS[record.action] ?? "blue"}>{record.action}</Status>,
          Object: (record) => <Literal>{record.object}</Literal>,
          Tenant: (record) => record.tenant ?? "–",
          By: (record) => <Literal>{record.who}</Literal>,
        }}
        actions={({ object, before, after, changes, has_more_changes }) =>
          (before ?? after ?? changes) != null && (
            <RowButton label="Details" needs="viewer">
              <Dialog title={object}>
                <Snapshot title={has_more_changes ? "First changes" : "Changes"} value={changes} />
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
