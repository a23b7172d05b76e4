import { Alert } from "@mantine/core";
import { useQuery } from "@tanstack/react-query";
import { CircleAlert, TriangleAlert } from "lucide-react";
import { api, bodyOf } from "../../api/client";
import { ErrorAlert } from "../../ui/alerts";

export function Alarms({ tenant }: { tenant?: string }) {
  const { data, error } = useQuery({
    queryKey: ["alarms", tenant],
    queryFn: () => bodyOf(api.GET("/alarms", { params: { query: { tenant } } })),
    refetchInterval: 20_000,
  });
  return (
    <>
      <ErrorAlert error={error} />
      {[true, false].map((critical) => {
        const alarms = data?.items.filter((alarm) => alarm.critical === critical) ?? [];
        const Icon = critical ? CircleAlert : TriangleAlert;
        return (
          alarms.length > 0 && (
            <Alert
              key={String(critical)}
              py="xs"
              className="wrap"
              color={critical ? "red" : "yellow"}
              icon={<Icon size={18} />}
              title={critical ? "Critical" : "Warning"}
            >
              {alarms
                .map(({ kind, subject, message }) => (kind === "limit" ? message : `${subject}: ${message}`))
                .join("\n")}
            </Alert>
          )
        );
      })}
    </>
  );
}
