import { Button, Group, Stack, Text } from "@mantine/core";
import { useMutation } from "@tanstack/react-query";
import { Download } from "lucide-react";
import { api, bodyOf, type Schemas } from "../api/client";
import { replaceParams, useRoute } from "../app/route";
import { useScope } from "../app/scope";
import { ErrorAlert } from "../ui/alerts";
import { downloadBlob } from "../ui/download";
import { formatBytes, formatCount } from "../ui/format";
import { NativeSelect, TextInput } from "../ui/inputs";
import { Note, Page } from "../ui/Page";
import { PagedTable } from "../ui/PagedTable";
import { RefreshButton } from "../ui/RefreshButton";
import { Literal, Status } from "../ui/values";

const DAY_MS = 86_400_000;
const DOWNLOAD_TIMEOUT_MS = 600_000;

type Row = Schemas["UsageRow"];
type Period = "total" | "hour";

const utcDay = (ms: number) => new Date(ms).toISOString().slice(0, 10);
const utcHour = (ms: number) => new Date(ms).toISOString().slice(0, 16).replace("T", "\u00a0");

/** The API's range excludes its end. */
function dayAfter(day: string) {
  const start = Date.parse(day);
  return Number.isNaN(start) ? undefined : utcDay(start + DAY_MS);
}

function TenantName({ row }: { row: Row }) {
  return (
    <Group gap={6}>
      <Literal>{row.tenant}</Literal>
      {row.tenant_deleted && <Status color="gray">Deleted</Status>}
    </Group>
  );
}

const Pair = ({ lines }: { lines: [string, string] }) => (
  <Stack gap={0} miw="max-content">
    <span>{lines[0]}</span>
    <Text span size="xs" c="dimmed">
      {lines[1]}
    </Text>
  </Stack>
);

export function Usage() {
  const { selectedTenant } = useScope();
  const { first, last, period } = rangeOf(useRoute().params);
  const query = { tenant: selectedTenant || undefined, from: first || undefined, to: dayAfter(last), period };
  const download = useMutation({
    async mutationFn() {
      const file = await bodyOf(
        api.GET("/usage.csv", {
          params: { query },
          parseAs: "blob",
          fetch: (request) => fetch(request, { cache: "no-store", signal: AbortSignal.timeout(DOWNLOAD_TIMEOUT_MS) }),
        }),
      );
      downloadBlob(`usage-${first}-${last}.csv`, file);
    },
  });
  return (
    <Page
      title="Usage"
      summary="Connections, traffic and storage per tenant, for billing. All times are in UTC."
      actions={
        <>
          <RefreshButton />
          <Button leftSection={<Download size={14} />} loading={download.isPending} onClick={() => download.mutate()}>
            Export CSV
          </Button>
        </>
      }
    >
      <Group gap="xs">
        <TextInput type="date" label="First day" value={first} onChange={(e) => setDay("first", e.target.value)} />
        <TextInput type="date" label="Last day" value={last} onChange={(e) => setDay("last", e.target.value)} />
        <NativeSelect
          label="Rows"
          data={[
            { value: "total", label: "Total per tenant" },
            { value: "hour", label: "Every hour" },
          ]}
          value={period}
          onChange={(e) => replaceParams({ period: e.target.value })}
        />
      </Group>
      <ErrorAlert error={download.error} />
      <PagedTable
        label="Usage"
        empty="No usage is stored for these days."
        onDemand
        inputs={[query]}
        load={(page) => api.GET("/usage", { params: { query: { ...page, ...query } } })}
        columns={{
          ...(period === "hour" && { Hour: (row: Row) => utcHour(row.from) }),
          Tenant: (row) => <TenantName row={row} />,
          Connections: (row) => (
            <Pair
              lines={[
                `${formatCount(row.connection_seconds / 3600)} hours`,
                `peak ${formatCount(row.peak_connections)}`,
              ]}
            />
          ),
          Received: (row) => <Pair lines={[`${formatCount(row.messages_in)} messages`, formatBytes(row.bytes_in)]} />,
          Sent: (row) => <Pair lines={[`${formatCount(row.messages_out)} messages`, formatBytes(row.bytes_out)]} />,
          Storage: (row) => (
            <Pair
              lines={[`${formatBytes(row.storage_byte_hours)}-hours`, `peak ${formatBytes(row.peak_storage_bytes)}`]}
            />
          ),
          State: (row) => (
            <Status color={row.complete ? "green" : "yellow"}>{row.complete ? "Complete" : "Incomplete"}</Status>
          ),
        }}
      />
      <Note>Usage appears once it is stored, by default every minute. The CSV file has the exact figures.</Note>
    </Page>
  );
}

/** An input is empty while its date is incomplete, and must not jump back to the default then. */
const setDay = (name: "first" | "last", day: string) => replaceParams({ [name]: [day] });

/** Default: the current month up to today. */
function rangeOf(params: URLSearchParams) {
  const today = utcDay(Date.now());
  const period: Period = params.get("period") === "hour" ? "hour" : "total";
  return { first: params.get("first") ?? `${today.slice(0, 8)}01`, last: params.get("last") ?? today, period };
}
