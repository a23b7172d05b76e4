import { Button, Group } from "@mantine/core";
import { useQuery } from "@tanstack/react-query";
import { useState } from "react";
import { loadPage, type PageLoader } from "../api/paging";
import { ErrorAlert, MissingEdges } from "./alerts";
import { DataTable, type TableProps } from "./DataTable";
import { Loading, Note } from "./Page";

const PAGE_SIZE = 25;

interface Props<Item> extends TableProps<Item> {
  load: PageLoader<Item>;
  /** Every value that `load` depends on. A change returns to the first page. */
  inputs?: unknown[];
}

/** A live table of a list that the server pages. */
export function PagedTable<Item>(props: Props<Item>) {
  return <Pages key={JSON.stringify(props.inputs)} {...props} />;
}

function Pages<Item>({ load, inputs, ...table }: Props<Item>) {
  const [cursors, setCursors] = useState<string[]>([]);
  const after = cursors.at(-1);
  const { data, error, isPending } = useQuery({
    queryKey: ["table", table.label, inputs, after],
    queryFn: () => loadPage(load, PAGE_SIZE, after),
  });
  const next = data?.next;
  return (
    <>
      <ErrorAlert error={error} />
      <MissingEdges edges={data?.missing} />
      {isPending && <Loading />}
      {data && (
        <DataTable {...table} items={data.items} empty={next || after ? "No entries on this page." : table.empty} />
      )}
      {(next || after) && (
        <Group justify="end" gap="xs">
          <Note>Page {cursors.length + 1}</Note>
          <Button variant="default" size="xs" disabled={!after} onClick={() => setCursors(cursors.slice(0, -1))}>
            Previous
          </Button>
          <Button variant="default" size="xs" disabled={!next} onClick={() => next && setCursors([...cursors, next])}>
            Next
          </Button>
        </Group>
      )}
    </>
  );
}
