import type { Schemas } from "../../api/client";

type Alarm = Schemas["AlarmView"];

/** Alarms of one kind with one cause, or a single alarm without a cause. */
export interface AlarmGroup {
  key: string;
  /** Any of the alarms is critical. */
  critical: boolean;
  alarms: [Alarm, ...Alarm[]];
}

/** Keeps the order of each group's first alarm. */
export function groupByCause(alarms: Alarm[]): AlarmGroup[] {
  const groups = new Map<string, AlarmGroup>();
  for (const [index, alarm] of alarms.entries()) {
    const key = alarm.cause ? `${alarm.kind} ${alarm.cause}` : String(index);
    const group = groups.get(key);
    if (group) {
      group.alarms.push(alarm);
      group.critical ||= alarm.critical;
    } else {
      groups.set(key, { key, critical: alarm.critical, alarms: [alarm] });
    }
  }
  return [...groups.values()];
}
