import { Checkbox } from "@mantine/core";
import { api, ifMatch, type Schemas } from "../../api/client";
import { useScope } from "../../app/scope";
import { ConfirmButton, FormDialog, RowButton } from "../../ui/dialog";
import { formatBytes, formatCount } from "../../ui/format";
import { TextInput } from "../../ui/inputs";
import { Page } from "../../ui/Page";
import { PagedTable } from "../../ui/PagedTable";
import { Literal, Locked, Meter, Status } from "../../ui/values";

type Limit = Schemas["LimitView"];

function formatAmount({ unit }: Limit, value: number) {
  if (unit === "bytes") return formatBytes(value);
  return unit === "count" ? formatCount(value) : `${formatCount(value)} ${unit}`;
}

function LimitValue({ limit }: { limit: Limit }) {
  const value = limit.value ?? limit.node_default;
  return (
    <>
      {value == null ? "None" : formatAmount(limit, value)}{" "}
      {limit.value == null && value != null && <Status color="gray">Node default</Status>}{" "}
      {limit.source === "all_tenants" && <Status color="gray">Default</Status>}{" "}
      {limit.observe && <Status color="yellow">Observe only</Status>}
    </>
  );
}

function LimitActions({ limit }: { limit: Limit }) {
  const { tenant, isGlobal } = useScope();
  if (limit.source === "file") return <Locked />;
  if (!isGlobal) return null;
  const target = { params: { path: { tenant, name: limit.name } }, headers: ifMatch(limit) };
  return (
    <>
      {limit.source === "api" && (
        <ConfirmButton
          verb="Remove"
          subject={`the ${limit.name} limit`}
          submit={() => api.DELETE("/tenants/{tenant}/limits/{name}", target)}
        >
          The default for all tenants applies again.
        </ConfirmButton>
      )}
      <RowButton label="Set">
        <FormDialog
          title={`Limit ${limit.name}`}
          submit={(form) =>
            api.PUT("/tenants/{tenant}/limits/{name}", {
              ...target,
              // With its source, an unchanged default stays inherited.
              body: { value: Number(form.text("value")), observe: form.checked("observe"), source: limit.source },
            })
          }
        >
          <TextInput
            name="value"
            type="number"
            min={0}
            label={`Value (${limit.unit})`}
            defaultValue={limit.value ?? ""}
            required
            data-autofocus
          />
          <Checkbox
            name="observe"
            label="Observe only"
            description="Count hits without enforcing the limit."
            defaultChecked={limit.observe}
          />
        </FormDialog>
      </RowButton>
    </>
  );
}

export function Limits() {
  const { tenant } = useScope();
  return (
    <Page title="Limits" summary={`Usage of tenant ${tenant} against its limits. Hits are counted since startup.`}>
      <PagedTable
        label="Limits"
        empty="No limits."
        inputs={[tenant]}
        load={() => api.GET("/tenants/{tenant}/limits", { params: { path: { tenant } } })}
        columns={{
          Name: (limit) => <Literal>{limit.name}</Literal>,
          Limit: (limit) => <LimitValue limit={limit} />,
          Usage: (limit) => (
            <Meter
              label={limit.name}
              used={limit.used}
              limit={limit.value}
              format={(value) => formatAmount(limit, value)}
            />
          ),
          "Enforced hits": (limit) => formatCount(limit.hits.enforced),
          "Observed hits": (limit) => formatCount(limit.hits.observed),
        }}
        actions={(limit) => <LimitActions limit={limit} />}
      />
    </Page>
  );
}
