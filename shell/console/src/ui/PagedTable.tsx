import { Box, Button, Group } from "@mantine/core";
import { keepPreviousData, useQuery } from "@tanstack/react-query";
import { ON_DEMAND } from "../api/cache";
import { loadPage, type Page, type PageLoader } from "../api/paging";
import { cursorsParam, replaceParams, useRoute } from "../app/route";
import { ErrorAlert, MissingEdges } from "./alerts";
import { DataTable, type TableProps } from "./DataTable";
import { formatCount } from "./format";
import { Loading, Note } from "./Page";

const PAGE_SIZE = 25;
const COUNTING_POLL_MS = 2000;

interface Props<Item> extends TableProps<Item> {
  load: PageLoader<Item>;
  /** Every value that `load` depends on. Keep them in the URL, so that a change returns to the first page. */
  inputs?: unknown[];
  /** The list is expensive for the server, so it is polled only while the server reports `counting`. */
  onDemand?: boolean;
}

/** A table of a list that the server pages. */
export function PagedTable<Item>(props: Props<Item>) {
  return <Pages key={JSON.stringify(props.inputs)} {...props} />;
}

function Pages<Item>({ load, inputs, onDemand, ...table }: Props<Item>) {
  const param = cursorsParam(table.label);
  const cursors = useRoute().params.getAll(param);
  const setCursors = (values: string[]) => replaceParams({ [param]: values });
  const after = cursors.at(-1);
  const { data, error, isPending, isPlaceholderData } = useQuery<Page<Item>>({
    queryKey: ["table", table.label, inputs, after],
    queryFn: () => loadPage(load, PAGE_SIZE, after),
    placeholderData: keepPreviousData,
    ...(onDemand && {
      ...ON_DEMAND,
      gcTime: 0,
      refetchInterval: ({ state }) => (state.data?.counting && !state.error ? COUNTING_POLL_MS : false),
    }),
  });
  const next = data?.next;
  const total = data?.total ? <Note>{formatCount(data.total)} in total</Note> : null;
  return (
    <>
      <ErrorAlert error={error} />
      <MissingEdges edges={data?.missing} />
      {data?.counting && <Note>Backlogs are still being counted, so this list may change.</Note>}
      {isPending && <Loading />}
      {data && (
        <DataTable {...table} items={data.items} empty={next || after ? "No entries on this page." : table.empty} />
      )}
      {next || after ? (
        <Group gap="xs">
          <Box mr="auto">{total}</Box>
          <Note>Page {cursors.length + 1}</Note>
          <Button variant="default" size="xs" disabled={!after} onClick={() => setCursors(cursors.slice(0, -1))}>
            Previous
          </Button>
          <Button
            variant="default"
            size="xs"
            disabled={!next}
            onClick={() => next && !isPlaceholderData && setCursors([...cursors, next])}
          >
            Next
          </Button>
        </Group>
      ) : (
        total
      )}
    </>
  );
}
