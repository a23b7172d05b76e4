// The data source of the topic tree.
import { useInfiniteQuery } from "@tanstack/react-query";
import { ON_DEMAND } from "../../api/cache";
import { api, bodyOf } from "../../api/client";
import { useScope } from "../../app/scope";

const PAGE_SIZE = 50;

export interface TopicNode {
  topic: string;
  /** The number of topics below it. */
  descendants: number;
  /** The size of its retained message, if it has one. */
  retainedBytes?: number;
}

export interface TopicLevel {
  /** Undefined until the first page has loaded. */
  nodes?: TopicNode[];
  /** Includes the nodes that are not loaded yet. */
  total: number;
  error: Error | null;
  /** Set if there are more nodes. */
  loadMore?: () => void;
}

/** The children of `prefix`, which ends in a slash, or the first level. */
export function useTopicLevel(prefix?: string): TopicLevel {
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
  return {
    nodes: data?.pages
      .flatMap((page) => page.items)
      .map(({ topic, descendants, size }) => ({ topic, descendants, retainedBytes: size ?? undefined })),
    total: data?.pages.at(-1)?.total ?? 0,
    error,
    loadMore: hasNextPage ? () => void fetchNextPage({ cancelRefetch: false }) : undefined,
  };
}
