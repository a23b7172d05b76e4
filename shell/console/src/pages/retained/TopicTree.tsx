import { Button, Group, Paper, UnstyledButton } from "@mantine/core";
import { useInfiniteQuery } from "@tanstack/react-query";
import { ChevronDown, ChevronRight, Dot } from "lucide-react";
import { useState } from "react";
import { ON_DEMAND } from "../../api/cache";
import { api, bodyOf, type Schemas } from "../../api/client";
import { useScope } from "../../app/scope";
import { ErrorAlert } from "../../ui/alerts";
import { Empty } from "../../ui/DataTable";
import { formatBytes, formatCount } from "../../ui/format";
import { Loading, Note } from "../../ui/Page";
import { Literal, Status } from "../../ui/values";
import { MessageActions } from "./MessageActions";

const PAGE_SIZE = 50;

function Branch({ topic, size, descendants }: Schemas["Page_TopicView"]["items"][number]) {
  const [open, setOpen] = useState(false);
  const level = topic.slice(topic.lastIndexOf("/") + 1);
  const name = level ? <Literal>{level}</Literal> : <i>empty level</i>;
  return (
    <li>
      <div className="tree-row">
        {descendants > 0 ? (
          <UnstyledButton className="tree-label" aria-expanded={open} onClick={() => setOpen(!open)}>
            {open ? <ChevronDown size={16} /> : <ChevronRight size={16} />}
            {name}
            <Status color="gray">{formatCount(descendants)}</Status>
          </UnstyledButton>
        ) : (
          <span className="tree-label">
            <Dot size={16} />
            {name}
          </span>
        )}
        {size != null && (
          <Group gap={4} ml="auto" role="group" aria-label={topic}>
            <Note>{formatBytes(size)}</Note>
            <MessageActions topic={topic} />
          </Group>
        )}
      </div>
      {open && descendants > 0 && <TopicTree prefix={`${topic}/`} />}
    </li>
  );
}

/** One level of the tree. Each branch loads when it is opened. */
export function TopicTree({ prefix }: { prefix?: string }) {
  const { tenant } = useScope();
  const { data, error, hasNextPage, fetchNextPage } = useInfiniteQuery({
    ...ON_DEMAND,
    gcTime: 0,
    queryKey: ["topics", tenant, prefix],
    initialPageParam: undefined as string | undefined,
    queryFn: ({ pageParam: after }) =>
      bodyOf(
        api.GET("/tenants/{tenant}/topics", {
          params: { path: { tenant }, query: { prefix, after, limit: PAGE_SIZE } },
        }),
      ),
    getNextPageParam: (page) => page.next,
  });
  if (!data) return error ? <ErrorAlert error={error} /> : <Loading />;
  const children = data.pages.flatMap((page) => page.items);
  if (children.length === 0 && !error) return <Empty>No retained messages found.</Empty>;
  const level = (
    <>
      <ul className="tree">
        {children.map((child) => (
          <Branch key={child.topic} {...child} />
        ))}
        {hasNextPage && (
          <li>
            <Button variant="subtle" size="compact-sm" onClick={() => fetchNextPage({ cancelRefetch: false })}>
              Show more ({formatCount(children.length)} of {formatCount(data.pages.at(-1)?.total ?? 0)})
            </Button>
          </li>
        )}
      </ul>
      <ErrorAlert error={error} />
    </>
  );
  return prefix ? (
    level
  ) : (
    <Paper withBorder p="xs">
      {level}
    </Paper>
  );
}
