import { Checkbox, Group } from "@mantine/core";
import { useQuery } from "@tanstack/react-query";
import { api, bodyOf, hasCode, type Schemas } from "../api/client";
import { ErrorAlert, Warning } from "../ui/alerts";
import { DataTable } from "../ui/DataTable";
import { ConfirmButton, FormDialog, RowButton } from "../ui/dialog";
import { formatAge, formatBytes, formatCount, formatDuration } from "../ui/format";
import { TextInput } from "../ui/inputs";
import { Heading, Loading, Note, Page } from "../ui/Page";
import { Facts, Literal, Meter, Status } from "../ui/values";

const STATES = {
  ready: <Status color="green">Ready</Status>,
  not_ready: <Status color="yellow">Not ready</Status>,
  draining: <Status color="yellow">Draining</Status>,
  cut_off: <Status color="red">Cut off</Status>,
  stopped: <Status color="gray">Stopped</Status>,
};

const REPLICA_STATES = {
  healthy: <Status color="green">Healthy</Status>,
  verifying: <Status color="yellow">Verifying</Status>,
  catching_up: <Status color="yellow">Catching up</Status>,
  damaged: <Status color="red">Damaged</Status>,
  disk_failed: <Status color="red">Disk failed</Status>,
};

/** Clocks that differ by no more than this agree. */
const MAX_SKEW_MS = 2000;

function Health({ node }: { node: Schemas["NodeStatus"] }) {
  const skew = node.clock_skew_ms ?? 0;
  return (
    <>
      {node.replicas && REPLICA_STATES[node.replicas]}
      {node.link_paced != null &&
        (node.link_paced ? <Status color="yellow">Paced link</Status> : <Status color="green">Direct link</Status>)}
      {node.verified_at != null && <Note>Verified {formatAge(node.verified_at)} ago</Note>}
      {node.disk_free != null && <Note>{formatBytes(node.disk_free)} free on disk</Note>}
      {Math.abs(skew) > MAX_SKEW_MS && (
        <Note>
          Clock {formatDuration(Math.abs(skew))} {skew > 0 ? "ahead" : "behind"}
        </Note>
      )}
      {node.set_aside?.map((directory) => (
        <Note key={directory}>Set aside: {directory}</Note>
      ))}
    </>
  );
}

async function loadCluster(): Promise<Schemas["ClusterView"]> {
  try {
    return await bodyOf(api.GET("/cluster"));
  } catch (error) {
    if (hasCode(error, "no_cluster"))
      return { nodes: [], problems: [], streams: [], partitions: 0, format_level: 0, supported_format_level: 0 };
    throw error;
  }
}

function DrainButton({ node, nodes }: { node: Schemas["NodeView"]; nodes: Schemas["NodeView"][] }) {
  if (node.role !== "edge" || node.state === "cut_off" || node.state === "stopped") return null;
  const params = { path: { node: node.name } };
  if (node.state === "draining") {
    return (
      <RowButton label="Resume" needs="operator">
        <FormDialog
          title={`Stop draining ${node.name}?`}
          verb="Resume"
          submit={() => api.DELETE("/cluster/nodes/{node}/drain", { params })}
        >
          The edge keeps its remaining clients and accepts new ones.
        </FormDialog>
      </RowButton>
    );
  }
  const isLast = !nodes.some((other) => other !== node && other.role === "edge" && other.state === "ready");
  return (
    <ConfirmButton
      verb="Drain"
      needs="operator"
      subject={node.name}
      submit={(form) =>
        api.POST("/cluster/nodes/{node}/drain", {
          params,
          body: { rate: form.number("rate"), force: form.checked("force") },
        })
      }
    >
      The edge moves its clients to other edges and refuses new ones until it restarts or you resume it.
      <TextInput name="rate" type="number" min={1} label="Clients per second" placeholder="As configured" />
      {isLast && <Warning>No other edge is ready, so the clients cannot reconnect.</Warning>}
      <Checkbox name="force" required={isLast} label="Drain even if no other edge accepts clients" />
    </ConfirmButton>
  );
}

function Storage({ cluster: { stream: total, streams, partitions } }: { cluster: Schemas["ClusterView"] }) {
  return (
    <>
      <Heading>Storage</Heading>
      <Facts
        facts={{
          "Log partitions": partitions,
          Messages: total && formatCount(total.messages),
          Size: total && <Meter label="Storage" used={total.bytes} limit={total.max_bytes} format={formatBytes} />,
        }}
      />
      <DataTable
        label="Streams"
        empty="No stream responds."
        items={streams}
        columns={{
          Stream: (stream) => <Literal>{stream.name}</Literal>,
          Leader: (stream) => stream.leader ?? <Status color="red">None</Status>,
          Messages: (stream) => formatCount(stream.messages),
          Size: (stream) => formatBytes(stream.bytes),
          "Configured copies": (stream) => stream.wanted,
          Replicas: ({ replicas }) => (
            <Group gap={4}>
              {replicas.length === 0 && "–"}
              {replicas.map(({ name, offline, current, lag }) => (
                <Status key={name} color={offline ? "red" : current ? "green" : "yellow"}>
                  {name}: {offline ? "offline" : current ? "current" : `${formatCount(lag)} behind`}
                </Status>
              ))}
            </Group>
          ),
        }}
      />
    </>
  );
}

export function Cluster() {
  const { data, error, isPending } = useQuery({ queryKey: ["cluster"], queryFn: loadCluster });
  return (
    <Page title="Cluster" summary="Edges serve clients. Core nodes store messages and sessions.">
      <ErrorAlert error={error} />
      {isPending && <Loading />}
      {data?.problems.map((problem) => (
        <Warning key={problem}>{problem}</Warning>
      ))}
      {data && (
        <DataTable
          label="Nodes"
          empty="This broker runs as a single node."
          items={data.nodes}
          rowKey={(node) => `${node.role}/${node.name}`}
          columns={{
            Name: (node) => <Literal>{node.name}</Literal>,
            Role: (node) => node.role,
            State: (node) => (
              <>
                {STATES[node.state]}
                {node.problems.map((problem) => (
                  <Note key={problem}>{problem}</Note>
                ))}
              </>
            ),
            Health: (node) => <Health node={node} />,
            Clients: (node) => (node.clients == null ? "–" : formatCount(node.clients)),
            Disk: (node) => <Meter label="Disk" used={node.disk_used} limit={node.disk_limit} format={formatBytes} />,
            Address: (node) => <Literal>{node.address}</Literal>,
            Version: (node) => node.version ?? "–",
          }}
          actions={(node) => <DrainButton node={node} nodes={data.nodes} />}
        />
      )}
      {data && data.nodes.length > 0 && <Storage cluster={data} />}
    </Page>
  );
}
