import { Alert } from "@mantine/core";
import { useQuery } from "@tanstack/react-query";
import { CircleAlert, TriangleAlert } from "lucide-react";
import type { ReactNode } from "react";
import { api, bodyOf } from "../../api/client";
import { ErrorAlert } from "../../ui/alerts";
import { AlarmText } from "./AlarmText";

export const useActiveAlarms = (tenant?: string) =>
  useQuery({
    queryKey: ["alarms", tenant],
    queryFn: () => bodyOf(api.GET("/alarms", { params: { query: { tenant } } })),
    refetchInterval: 20_000,
  });

/** `none` is shown if no alarm is active. */
export function ActiveAlarms({ tenant, none }: { tenant?: string; none?: ReactNode }) {
  const { data, error } = useActiveAlarms(tenant);
  return (
    <>
      <ErrorAlert error={error} />
      {data?.items.length === 0 && none}
      {[true, false].map((critical) => {
        const alarms = data?.items.filter((alarm) => alarm.critical === critical) ?? [];
        const Icon = critical ? CircleAlert : TriangleAlert;
        return (
          alarms.length > 0 && (
            <Alert
              key={String(critical)}
              py="xs"
              color={critical ? "red" : "yellow"}
              icon={<Icon size={18} />}
              title={critical ? "Critical" : "Warning"}
            >
              {alarms.map((alarm, index) => (
                <AlarmText key={index} alarm={alarm} />
              ))}
            </Alert>
          )
        );
      })}
    </>
  );
}
