import { Button, Group } from "@mantine/core";
import { useMutation, useQuery } from "@tanstack/react-query";
import { useState } from "react";
import { api, bodyOf } from "../../api/client";
import { useHasRole, useScope } from "../../app/scope";
import { ErrorAlert } from "../../ui/alerts";
import { DataTable } from "../../ui/DataTable";
import { Choice } from "../../ui/fields";
import { formatBytes, formatClock } from "../../ui/format";
import { Loading, Note } from "../../ui/Page";
import { printable } from "../../ui/printable";
import { Status, Time } from "../../ui/values";

const ROUTE = "/tenants/{tenant}/traces/{client}";
const DURATIONS = { "For 1 minute": 60, "For 10 minutes": 600, "For 1 hour": 3600 };
const ROWS_PER_STEP = 100;

export function Trace({ client }: { client: string }) {
  const path = { tenant: useScope().tenant, client };
  const mayTrace = useHasRole("operator");
  const [seconds, setSeconds] = useState(60);
  const [shown, setShown] = useState(ROWS_PER_STEP);
  const { data, error, refetch } = useQuery({
    queryKey: ["trace", path],
    queryFn: () => bodyOf(api.GET(ROUTE, { params: { path } })),
    refetchInterval: ({ state }) => (state.data?.running ? 2000 : 15_000),
  });
  const toggle = useMutation({
    mutationFn: () =>
      data?.running
        ? api.DELETE(ROUTE, { params: { path } })
        : api.POST(ROUTE, { params: { path, query: { seconds } } }),
    onSettled: () => refetch(),
  });
  if (!data) return error ? <ErrorAlert error={error} /> : <Loading />;
  return (
    <>
      <Group gap="xs">
        {mayTrace && (
          <>
            <Choice label="Duration" options={DURATIONS} onChoose={setSeconds} />
            <Button onClick={() => toggle.isPending || toggle.mutate()}>
              {data.running ? "Stop trace" : "Start trace"}
            </Button>
          </>
        )}
        {data.until && (
          <Note>
            {data.running ? "Running until" : "Ended"} <Time ms={data.until} />. Newest first.
          </Note>
        )}
      </Group>
      <ErrorAlert error={toggle.error ?? error} />
      <DataTable
        label="Packets"
        empty={
          data.running ? "Waiting for packets." : "No packets recorded. A trace can start before the client connects."
        }
        items={data.items.slice(-shown).reverse()}
        rowKey={({ node, number }) => `${node}/${number}`}
        columns={{
          Time: ({ at }) => formatClock(at),
          Direction: ({ direction, node }) => (
            <>
              <Status color={direction === "in" ? "blue" : "gray"}>
                {direction === "in" ? "From client" : "To client"}
              </Status>{" "}
              {node}
            </>
          ),
          Packet: ({ packet }) => packet,
          Size: ({ size }) => formatBytes(size),
          Detail: ({ detail }) => <span className="literal wide">{printable(detail)}</span>,
        }}
      />
      {data.items.length > shown && (
        <Button variant="default" onClick={() => setShown(shown + ROWS_PER_STEP)}>
          Show older packets
        </Button>
      )}
    </>
  );
}
