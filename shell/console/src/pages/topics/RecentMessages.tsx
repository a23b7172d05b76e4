import { Alert, Button, Group, Loader } from "@mantine/core";
import { useQuery } from "@tanstack/react-query";
import { useRef, useState } from "react";
import { ON_DEMAND } from "../../api/cache";
import { hasCode } from "../../api/client";
import { useRoute } from "../../app/route";
import { useHasRole, useScope } from "../../app/scope";
import { ErrorAlert, Warning } from "../../ui/alerts";
import { DataTable } from "../../ui/DataTable";
import { DialogButton } from "../../ui/dialog";
import { formatCount } from "../../ui/format";
import { SenderCell } from "../../ui/Origin";
import { Note } from "../../ui/Page";
import { fromBase64, PayloadButton, PayloadPreview } from "../../ui/Payload";
import { chosen, UrlChoice, type Menu } from "../../ui/UrlChoice";
import { Literal, Time } from "../../ui/values";
import { overlap, useStreamFilters } from "../streams/filters";
import { StreamForm } from "../streams/StreamForm";
import { loadHistory, timeOf, type History, type Progress, type StoredMessage } from "./history";
import { Plot } from "./Plot";
import { MAX_FIELDS } from "./readings";

const ROWS_PER_STEP = 50;
const RANGES: Menu = {
  label: "Range",
  param: "range",
  options: [
    { value: "15m", label: "Last 15 minutes" },
    { value: "1h", label: "Last hour" },
    { value: "1d", label: "Last day" },
    { value: "7d", label: "Last week" },
  ],
};

function NoStream({ filter }: { filter: string }) {
  const mayCreate = useHasRole("admin");
  const partial = useStreamFilters()?.find((stream) => overlap(stream, filter));
  if (/^\$(SYS|share\/|since\/)/.test(filter)) return <Alert role="note" title="Streams cannot keep these topics" />;
  // Streams cannot overlap, so the broker would refuse a new one.
  if (partial) {
    return (
      <Alert role="note" title="No single stream keeps all these messages">
        Narrow the filter to the topics of a stream, such as <Literal>{partial}</Literal>.
      </Alert>
    );
  }

  return (
    <Alert role="note" title="No stream keeps these messages">
      <Group justify="space-between">
        <span>
          A history needs one stream whose filter covers <Literal>{filter}</Literal>.{" "}
          {mayCreate ? "It starts when you create the stream." : "An admin can create it."}
        </span>
        <DialogButton label="Create a stream" m={4}>
          <StreamForm filter={filter} />
        </DialogButton>
      </Group>
    </Alert>
  );
}

function ReadProgress({ count, reached, onStop }: Progress & { onStop: () => void }) {
  return (
    <Group gap="xs">
      <Loader size="xs" />
      <Button variant="default" size="xs" onClick={onStop}>
        Stop
      </Button>
      <div role="status" aria-label="Loading">
        <Note>
          Messages read so far: {formatCount(count)}
          {reached && (
            <>
              , up to <Time ms={reached} />
            </>
          )}
        </Note>
      </div>
    </Group>
  );
}

function Coverage({ history: { isCut, reached, hasGap, withheld, readings, begins } }: { history: History }) {
  return (
    <>
      {isCut && (
        <Warning>
          This view is incomplete: the read ended early.{" "}
          {reached && (
            <>
              Messages after <Time ms={reached} /> are missing.
            </>
          )}
        </Warning>
      )}
      {hasGap && <Warning>This view is incomplete: messages were evicted during the read.</Warning>}
      {withheld > 0 && (
        <Warning>This view is incomplete: a node rule hides {formatCount(withheld)} of the messages.</Warning>
      )}
      {readings.hasMoreFields && (
        <Note>Only the first {MAX_FIELDS} fields can be plotted. Narrow the filter to see the others.</Note>
      )}
      {begins !== undefined && (
        <Note>
          The history begins only at <Time ms={begins} />.
        </Note>
      )}
    </>
  );
}

function MessageTable({ messages }: { messages: StoredMessage[] }) {
  const [rows, setRows] = useState(ROWS_PER_STEP);
  return (
    <>
      <DataTable
        label="Recent messages"
        empty="No messages found in this range."
        items={messages.slice(-rows).reverse()}
        columns={{
          Time: (message) => <Time ms={timeOf(message)} />,
          Topic: ({ topic }) => <Literal>{topic}</Literal>,
          Payload: ({ payload }) => <PayloadPreview bytes={fromBase64(payload)} />,
          "Published by": ({ origin }) => <SenderCell origin={origin} />,
          QoS: ({ qos }) => qos,
        }}
        actions={({ topic, payload, origin }) => (
          <PayloadButton topic={topic} bytes={fromBase64(payload)} size={atob(payload).length} origin={origin} />
        )}
      />
      {messages.length > rows && (
        <Button variant="default" size="xs" mr="auto" onClick={() => setRows(rows + ROWS_PER_STEP)}>
          Show more ({formatCount(rows)} of the last {formatCount(messages.length)})
        </Button>
      )}
    </>
  );
}

/** The history of a topic or filter, with a plot of its numbers. */
export function RecentMessages({ filter }: { filter: string }) {
  const { tenant } = useScope();
  const { params } = useRoute();
  const range = chosen(RANGES, params).value;
  const [progress, setProgress] = useState<Progress>({ count: 0 });
  const stopped = useRef(false);
  const { data, error, isFetching } = useQuery({
    ...ON_DEMAND,
    gcTime: 0,
    structuralSharing: false,
    queryKey: ["history", tenant, filter, range],
    queryFn({ signal }) {
      stopped.current = false;
      return loadHistory(tenant, filter, range, { signal, isStopped: () => stopped.current, onProgress: setProgress });
    },
  });
  if (hasCode(error, "no_stream")) return <NoStream filter={filter} />;
  const [first, ...others] = data?.readings.names().map((field) => ({ value: field, label: field })) ?? [];
  const fields: Menu | undefined = first && { label: "Field to plot", param: "field", options: [first, ...others] };
  const field = fields && data?.readings.fields.get(chosen(fields, params).value);
  return (
    <>
      <Group gap="xs">
        <UrlChoice menu={RANGES} params={params} />
        {fields && others.length > 0 && <UrlChoice menu={fields} params={params} />}
        {data && <Note>Messages: {formatCount(data.count)}</Note>}
      </Group>
      <ErrorAlert error={error ?? data?.error ?? null} />
      {isFetching && <ReadProgress {...progress} onStop={() => (stopped.current = true)} />}
      {data && (
        <>
          <Coverage history={data} />
          {field && <Plot field={field} />}
          <MessageTable messages={data.messages} />
        </>
      )}
    </>
  );
}
