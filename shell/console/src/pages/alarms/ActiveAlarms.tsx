import { Alert } from "@mantine/core";
import { useQuery } from "@tanstack/react-query";
import { CircleAlert, TriangleAlert } from "lucide-react";
import { useState, type ReactNode } from "react";
import { api, bodyOf } from "../../api/client";
import { ErrorAlert } from "../../ui/alerts";
import { formatCount } from "../../ui/format";
import { AlarmText } from "./AlarmText";
import { groupByCause, type AlarmGroup } from "./causes";

export const useActiveAlarms = (tenant?: string) =>
  useQuery({
    queryKey: ["alarms", tenant],
    queryFn: () => bodyOf(api.GET("/alarms", { params: { query: { tenant } } })),
    refetchInterval: 20_000,
  });

/** One line that unfolds, because an outage can raise an alarm in every tenant. */
function Cause({ alarms }: Pick<AlarmGroup, "alarms">) {
  const [isOpen, setOpen] = useState(false);
  const [first] = alarms;
  if (alarms.length === 1) return <AlarmText alarm={first} />;
  return (
    <details className="cause" onToggle={(event) => setOpen(event.currentTarget.open)}>
      <summary className="wrap">
        {formatCount(alarms.length)} {first.kind} alarms with one cause: {first.cause}
      </summary>
      {isOpen && alarms.map((alarm, index) => <AlarmText key={index} alarm={alarm} />)}
    </details>
  );
}

/** `none` is shown if no alarm is active. */
export function ActiveAlarms({ tenant, none }: { tenant?: string; none?: ReactNode }) {
  const { data, error } = useActiveAlarms(tenant);
  const all = groupByCause(data?.items ?? []);
  return (
    <>
      <ErrorAlert error={error} />
      {data?.items.length === 0 && none}
      {[true, false].map((critical) => {
        const groups = all.filter((group) => group.critical === critical);
        const Icon = critical ? CircleAlert : TriangleAlert;
        return (
          groups.length > 0 && (
            <Alert
              key={String(critical)}
              py="xs"
              color={critical ? "red" : "yellow"}
              icon={<Icon size={18} />}
              title={critical ? "Critical" : "Warning"}
            >
              {groups.map(({ key, alarms }) => (
                <Cause key={key} alarms={alarms} />
              ))}
            </Alert>
          )
        );
      })}
    </>
  );
}
