import { useScope } from "../../app/scope";
import { Status } from "../../ui/values";
import { useActiveAlarms } from "./ActiveAlarms";
import { groupByCause } from "./causes";

/** Counts the alarms that the menu entry leads to, once for each cause. It is red if any is critical. */
export function AlarmBadge() {
  const { tenant, tenantChosen } = useScope();
  const alarms = groupByCause(useActiveAlarms(tenantChosen ? tenant : undefined).data?.items ?? []);
  if (alarms.length === 0) return null;
  const critical = alarms.filter((alarm) => alarm.critical).length;
  const summary = `${alarms.length} active, ${critical} critical`;
  return (
    <span className="menu-badge" role="img" aria-label={summary} title={summary}>
      <Status color={critical > 0 ? "red" : "yellow"}>{alarms.length}</Status>
    </span>
  );
}
