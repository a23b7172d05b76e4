import { bodyOf } from "./client";

export interface Page<Item> {
  items: Item[];
  next?: string | null;
  /** Edges that did not respond. */
  missing?: string[] | null;
  /** The number of entries on all pages, if the list knows it. */
  total?: number | null;
  /** Backlogs are still being counted, so the order may change. */
  counting?: boolean;
}

export type PageLoader<Item> = (query: { limit: number; after?: string }) => Promise<{ data?: Page<Item> }>;

const MAX_LIMIT = 1000;
const MAX_REQUESTS = 50;

/** Loads `size` items. The server may return short or empty pages before the end, so this follows the cursor. */
export async function loadPage<Item>(load: PageLoader<Item>, size: number, after?: string): Promise<Page<Item>> {
  const items: Item[] = [];
  const missing = new Set<string>();
  let next = after;
  let page: Page<Item> | undefined;
  for (let requests = 0; requests < MAX_REQUESTS && items.length < size; requests++) {
    page = await bodyOf(load({ limit: Math.min(size - items.length, MAX_LIMIT), after: next }));
    items.push(...page.items);
    page.missing?.forEach((edge) => missing.add(edge));
    next = page.next ?? undefined;
    if (next === undefined) break;
  }
  return { ...page, items, next, missing: [...missing] };
}
