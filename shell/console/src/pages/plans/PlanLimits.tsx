import { DataTable } from "../../ui/DataTable";
import { ConfirmButton, RowButton } from "../../ui/dialog";
import { Note } from "../../ui/Page";
import { Status } from "../../ui/values";
import { LimitForm } from "../tenants/LimitForm";
import { finite, formatAmount, kindOf, labelOf, LIMIT_NAMES, type LimitKind } from "../tenants/limitText";
import { changePlan, type Plan } from "./plan";

type Row = LimitKind & Partial<Plan["limits"][string]>;

function LimitValue({ limit }: { limit: Row }) {
  if (limit.value === undefined) return <Note>Not set</Note>;
  const value = finite(limit.value);
  return (
    <>
      {value === undefined ? "None" : formatAmount(limit, value)}{" "}
      {limit.observe && <Status color="yellow">Observe only</Status>}
    </>
  );
}

export function PlanLimits({ plan }: { plan: Plan }) {
  const names = [...new Set([...LIMIT_NAMES, ...Object.keys(plan.limits)])];
  const rows: Row[] = names.map((name) => ({ ...kindOf(name), ...plan.limits[name] }));
  const isSet = (limit: Row) => limit.value !== undefined;
  return (
    <>
      <Note>Each tenant gets these values, unless it has its own.</Note>
      <DataTable
        label="Limits"
        empty="No limits."
        items={[...rows.filter(isSet), ...rows.filter((limit) => !isSet(limit))]}
        rowKey={(limit) => limit.name}
        columns={{
          Name: (limit) => <span title={limit.name}>{labelOf(limit)}</span>,
          Limit: (limit) => <LimitValue limit={limit} />,
        }}
        actions={(limit) => (
          <>
            {isSet(limit) && (
              <ConfirmButton
                verb="Remove"
                subject={`the limit "${labelOf(limit)}"`}
                submit={() => changePlan(plan, { limits: { [limit.name]: null } })}
              >
                The default for all tenants applies again to those without their own value.
              </ConfirmButton>
            )}
            <RowButton label="Set">
              <LimitForm limit={limit} save={(change) => changePlan(plan, { limits: { [limit.name]: change } })} />
            </RowButton>
          </>
        )}
      />
    </>
  );
}
