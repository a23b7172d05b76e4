// The data source of the topic tree: retained topics, merged with those that were published to recently.
import { useInfiniteQuery } from "@tanstack/react-query";
import { ON_DEMAND } from "../../api/cache";
import { api, bodyOf } from "../../api/client";
import type { Page } from "../../api/paging";
import { useScope } from "../../app/scope";

const PAGE_SIZE = 50;

export interface TopicNode {
  topic: string;
  /** The number of topics below it. A lower bound if there are both retained and live ones. */
  descendants: number;
  /** The size of its retained message, if it has one. */
  retainedBytes?: number;
  /** Whether messages were recently published to the topic itself. */
  published?: boolean;
  /** The messages at and below it in about the last minute. */
  recentMessages?: number;
}

export interface TopicLevel {
  /** Undefined until the first page has loaded. */
  nodes?: TopicNode[];
  error: Error | null;
  /** Edges that did not respond. */
  missing?: string[] | null;
  /** Set if there are more nodes. */
  loadMore?: () => void;
}

/** The last loaded topic of a list that continues. */
function loadedUpTo(pages: Page<{ topic: string }>[] = []): string | undefined {
  const last = pages.at(-1);
  return last?.next == null ? undefined : last.items.at(-1)?.topic;
}

/** The children of `prefix`, which ends in a slash, or the first level. */
export function useTopicLevel(prefix?: string): TopicLevel {
  const { tenant } = useScope();
  const request = (after?: string) => ({ params: { path: { tenant }, query: { prefix, after, limit: PAGE_SIZE } } });
  const retained = useInfiniteQuery({
    ...ON_DEMAND,
    gcTime: 0,
    queryKey: ["topics", tenant, prefix],
    initialPageParam: undefined as string | undefined,
    queryFn: ({ pageParam }) => bodyOf(api.GET("/tenants/{tenant}/topics", request(pageParam))),
    getNextPageParam: (page) => page.next,
  });
  const live = useInfiniteQuery({
    gcTime: 0,
    queryKey: ["live-topics", tenant, prefix],
    initialPageParam: undefined as string | undefined,
    queryFn: ({ pageParam }) => bodyOf(api.GET("/tenants/{tenant}/live-topics", request(pageParam))),
    getNextPageParam: (page) => page.next,
  });
  const error = retained.error ?? live.error;
  if (!retained.isFetched || !live.isFetched || !(retained.data ?? live.data)) return { error };

  const nodes = new Map<string, TopicNode>();
  for (const { topic, descendants, size } of retained.data?.pages.flatMap((page) => page.items) ?? []) {
    nodes.set(topic, { topic, descendants, retainedBytes: size ?? undefined });
  }
  for (const { topic, published, ...figures } of live.data?.pages.flatMap((page) => page.items) ?? []) {
    const known = nodes.get(topic);
    const descendants = Math.max(figures.descendants, known?.descendants ?? 0);
    nodes.set(topic, { ...known, topic, descendants, published, recentMessages: figures.recent_messages });
  }
  // Beyond the end of either list's loaded pages, a node could lack that list's data.
  const ends = [loadedUpTo(retained.data?.pages), loadedUpTo(live.data?.pages)];
  const unfinished = [retained, live].filter((list) => list.hasNextPage);
  return {
    nodes: [...nodes.values()]
      .filter(({ topic }) => ends.every((end) => end === undefined || topic <= end))
      .sort((a, b) => (a.topic < b.topic ? -1 : 1)),
    error,
    missing: live.data?.pages[0]?.missing,
    loadMore: unfinished.length > 0 ? () => unfinished.forEach((list) => void list.fetchNextPage()) : undefined,
  };
}
