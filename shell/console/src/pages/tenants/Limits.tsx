import { Checkbox } from "@mantine/core";
import { api, ifMatch } from "../../api/client";
import { useScope } from "../../app/scope";
import { ConfirmButton, FormDialog, RowButton } from "../../ui/dialog";
import { formatCount } from "../../ui/format";
import { NativeSelect, TextInput } from "../../ui/inputs";
import { Page } from "../../ui/Page";
import { PagedTable } from "../../ui/PagedTable";
import { Locked, Meter, Status } from "../../ui/values";
import { formatAmount, labelOf, type Limit } from "./limitText";

/** These divide resources between tenants, so they have no hits to observe. */
const SHARES = ["weight", "reserved_memory", "reserved_storage"];

const CHOICES: Record<string, string[]> = { "true or false": ["Not allowed", "Allowed"], "0, 1 or 2": ["0", "1", "2"] };
const INPUT_LABELS: Record<string, string> = {
  bytes: "Value in bytes",
  "bytes per second": "Value in bytes per second",
  "per second": "Value per second",
  time: "Value in seconds",
};

/** The API reports an explicit "none" as the largest 64-bit number. */
const finite = (value?: number | null) => (value != null && value < 2 ** 64 ? value : undefined);

function ValueField({ limit }: { limit: Limit }) {
  const value = finite(limit.value);
  const choices = CHOICES[limit.unit]?.map((label, index) => ({ label, value: String(index) }));
  const props = {
    name: "value",
    label: INPUT_LABELS[limit.unit] ?? "Value",
    description: `The configuration file and the command line call this limit ${limit.name}.`,
    required: true,
  };
  if (choices)
    return <NativeSelect {...props} data={choices} defaultValue={value ?? limit.node_default ?? 0} data-autofocus />;
  return <TextInput {...props} type="number" min={0} defaultValue={value} data-autofocus />;
}

function LimitValue({ limit }: { limit: Limit }) {
  // The node's storage limit per tenant is off at 0.
  const nodeDefault = limit.name === "log_bytes" && limit.node_default === 0 ? null : limit.node_default;
  const value = finite(limit.value ?? nodeDefault);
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
          subject={`the limit "${labelOf(limit)}"`}
          submit={() => api.DELETE("/tenants/{tenant}/limits/{name}", target)}
        >
          The default for all tenants applies again.
        </ConfirmButton>
      )}
      <RowButton label="Set">
        <FormDialog
          title={labelOf(limit)}
          submit={(form) =>
            api.PUT("/tenants/{tenant}/limits/{name}", {
              ...target,
              // With its source, an unchanged default stays inherited.
              body: { value: Number(form.text("value")), observe: form.checked("observe"), source: limit.source },
            })
          }
        >
          <ValueField limit={limit} />
          {!SHARES.includes(limit.name) && (
            <Checkbox
              name="observe"
              label="Observe only"
              description="Count hits without enforcing the limit."
              defaultChecked={limit.observe}
            />
          )}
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
          Name: (limit) => <span title={limit.name}>{labelOf(limit)}</span>,
          Limit: (limit) => <LimitValue limit={limit} />,
          Usage: (limit) => (
            <Meter
              label={labelOf(limit)}
              used={limit.used}
              limit={finite(limit.value)}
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
