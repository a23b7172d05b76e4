import { Anchor, Text } from "@mantine/core";
import { useQuery } from "@tanstack/react-query";
import type { ReactNode } from "react";
import { api, bodyOf, type Schemas } from "../../api/client";
import { href } from "../../app/route";
import { useScope } from "../../app/scope";
import { ErrorAlert } from "../../ui/alerts";
import { DataTable, type TableProps } from "../../ui/DataTable";
import { formatBytes, formatCount } from "../../ui/format";
import { OriginCell } from "../../ui/Origin";
import { Loading, Note, Page } from "../../ui/Page";
import { fromBase64, PayloadButton, PayloadPreview } from "../../ui/Payload";
import { Literal, Time } from "../../ui/values";
import { DeadLetterActions, DeadLetterRowActions } from "./DeadLetterActions";

type DeadLetter = Schemas["DeadLetterView"];

const COLUMNS: TableProps<DeadLetter>["columns"] = {
  Rejected: ({ time }) => <Time ms={time} />,
  Topic: ({ topic }) => <Literal>{topic}</Literal>,
  "Published by": ({ origin }) => <OriginCell origin={origin} />,
  Reason: ({ reason }) => (
    <Text size="sm" className="last-error">
      {reason}
    </Text>
  ),
  Size: ({ size }) => formatBytes(size),
  Payload: ({ payload }) => <PayloadPreview bytes={fromBase64(payload)} />,
};

/** Lists the oldest dead letters of the connector `name`. */
export function DeadLetters({ name }: { name: string }): ReactNode {
  const { tenant } = useScope();
  const params = { path: { tenant, name } };
  const { data, error, isFetched } = useQuery({
    queryKey: ["dead-letters", params],
    queryFn: () => bodyOf(api.GET("/tenants/{tenant}/connectors/{name}/dead-letters", { params })),
  });
  const total: number = data?.total ?? 0;
  return (
    <Page
      title={`Dead letters of ${name}`}
      summary={
        <Anchor inherit href={href("connectors", { tenant })}>
          ← All connectors
        </Anchor>
      }
      actions={total > 0 && <DeadLetterActions name={name} total={total} />}
    >
      <ErrorAlert error={error} />
      {!isFetched && <Loading />}
      {data && (
        <DataTable
          label="Dead letters"
          empty="This connector has no dead letters."
          items={data.items}
          columns={COLUMNS}
          actions={({ id, topic, payload, size, origin }) => (
            <>
              <PayloadButton topic={topic} bytes={fromBase64(payload)} size={size} origin={origin} />
              {id && <DeadLetterRowActions name={name} id={id} topic={topic} />}
            </>
          )}
        />
      )}
      {data && total > 0 && (
        <Note>
          {formatCount(total)} in total
          {total > data.items.length && `; showing the oldest ${formatCount(data.items.length)}`}
        </Note>
      )}
      <Note>
        Dead letters are rejected messages. They are listed here unless the connector is set not to keep them. When they
        reach the tenant's offline queue limits, the connector stops at the next rejected message and keeps its backlog,
        until you send some again or delete them.
      </Note>
    </Page>
  );
}
