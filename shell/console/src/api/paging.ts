import { bodyOf } from "./client";

export interface Page<Item> {
  items: Item[];
  next?: string | null;
  /** Edges that did not respond. */
  missing?: string[];
}

export type PageLoader<Item> = (query: { limit: number; after?: string }) => Promise<{ data?: Page<Item> }>;

const MAX_LIMIT = 1000;
const MAX_REQUESTS = 50;

/** Loads `size` items. The server may return short or empty pages before the end, so this follows the cursor. */
export async function loadPage<Item>(load: PageLoader<Item>, size: number, after?: string): Promise<Page<Item>> {
  const items: Item[] = [];
  const missing = new Set<string>();
  let next = after;
  for (let requests = 0; requests < MAX_REQUESTS && items.length < size; requests++) {
    const page = await bodyOf(load({ limit: Math.min(size - items.length, MAX_LIMIT), after: next }));
    items.push(...page.items);
    page.missing?.forEach((edge) => missing.add(edge));
    next = page.next ?? undefined;
    if (next === undefined) break;
  }
  return { items, next, missing: [...missing] };
}
