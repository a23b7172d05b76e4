import { api, ifMatch } from "../../api/client";
import { useScope } from "../../app/scope";
import { RowWarnings } from "../../ui/alerts";
import { ConfirmButton, RowButton } from "../../ui/dialog";
import { formatCount } from "../../ui/format";
import { Page } from "../../ui/Page";
import { PagedTable } from "../../ui/PagedTable";
import { Locked, Meter, Status } from "../../ui/values";
import { PlanLink } from "../plans/PlanLink";
import { LimitForm } from "./LimitForm";
import { finite, formatAmount, labelOf, type Limit } from "./limitText";

function activeValue(limit: Limit) {
  // The node's storage limit per tenant is off at 0.
  const nodeDefault = limit.name === "log_bytes" && limit.node_default === 0 ? null : limit.node_default;
  return finite(limit.value ?? nodeDefault);
}

function LimitValue({ limit }: { limit: Limit }) {
  const value = activeValue(limit);
  return (
    <>
      {value == null ? "None" : formatAmount(limit, value)}{" "}
      {limit.observe && <Status color="yellow">Observe only</Status>}
      <RowWarnings warnings={limit.warnings} />
    </>
  );
}

function LimitSource({ limit }: { limit: Limit }) {
  if (limit.value == null && activeValue(limit) != null) return <Status color="gray">Node default</Status>;
  if (limit.plan) {
    return (
      <span>
        Plan <PlanLink name={limit.plan} />
      </span>
    );
  }
  switch (limit.source) {
    case "file":
      return <Locked />;
    case "api":
      return <Status color="blue">This tenant</Status>;
    case "all_tenants":
      return <Status color="gray">Default for all tenants</Status>;
    case "none":
      return "–";
  }
}

function LimitActions({ limit }: { limit: Limit }) {
  const { tenant, isGlobal } = useScope();
  if (limit.source === "file" || !isGlobal) return null;
  const target = { params: { path: { tenant, name: limit.name } }, headers: ifMatch(limit) };
  return (
    <>
      {limit.source === "api" && (
        <ConfirmButton
          verb="Remove"
          subject={`the limit "${labelOf(limit)}"`}
          submit={() => api.DELETE("/tenants/{tenant}/limits/{name}", target)}
        >
          The value of the tenant's plan applies again, or else the default for all tenants.
        </ConfirmButton>
      )}
      <RowButton label="Set">
        <LimitForm limit={limit} save={(body) => api.PUT("/tenants/{tenant}/limits/{name}", { ...target, body })} />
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
          Source: (limit) => <LimitSource limit={limit} />,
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
