// Loads the newest messages of a range of time. The API reads oldest first.
import { api, bodyOf, type Schemas } from "../../api/client";

export type StoredMessage = Schemas["StoredMessage"];

/** A slice is one read of a period. It ends early at any of these limits. */
const SLICE = { messages: 1000, base64Bytes: 4 << 20, requests: 20 };
/** No further slice is read beyond any of these limits. */
const TOTAL = { messages: 5000, base64Bytes: 16 << 20, slices: 80, ms: 10_000 };

export interface History {
  /** Oldest first. */
  messages: StoredMessage[];
  /** The range has messages that were not loaded, or was not searched completely. */
  isCut: boolean;
  /** Set if the range starts before the history: the time from which that is complete. */
  begins?: number;
}

type ReadSlice = (since: string, until?: string) => Promise<History>;

export const timeOf = (message?: StoredMessage) => message?.origin?.time;
const sizeOf = (messages: StoredMessage[]) => messages.reduce((sum, { payload }) => sum + payload.length, 0);

function sliceReader(tenant: string, filter: string, deadline: number, signal: AbortSignal): ReadSlice {
  return async (since, until) => {
    const slice: History = { messages: [], isCut: true };
    let after: string | undefined;
    for (let requests = 0; requests < SLICE.requests; requests++) {
      signal.throwIfAborted();
      const query = {
        filter,
        limit: SLICE.messages - slice.messages.length,
        ...(after ? { after } : { since, until }),
      };
      const page = await bodyOf(api.GET("/tenants/{tenant}/history", { params: { path: { tenant }, query } }));
      slice.messages.push(...page.items);
      if (page.incomplete) slice.begins = page.begins;
      after = page.next ?? undefined;
      if (!after) return { ...slice, isCut: false };
      const isFull = slice.messages.length >= SLICE.messages || sizeOf(slice.messages) >= SLICE.base64Bytes;
      if (isFull || Date.now() > deadline) break;
    }
    return slice;
  };
}

/** Reads slices from now back to `start`. It shortens a slice that does not fit, and lengthens a sparse one. */
async function readBackwards(read: ReadSlice, start: number, initialSpan: number, deadline: number): Promise<History> {
  let messages: StoredMessage[] = [];
  let span = initialSpan;
  // The first slice has no end, because the broker's clock can be ahead of the browser's.
  let until: number | undefined;
  for (let slices = 0; slices < TOTAL.slices && span >= 1 && Date.now() < deadline; slices++) {
    const end = until ?? Date.now();
    const since = Math.max(start, Math.ceil(end - span));
    const slice = await read(String(since), until?.toString());
    if (slice.isCut) {
      span = (end - since) / 3;
      continue;
    }
    messages = [...slice.messages, ...messages];
    if (since === start) return { messages, isCut: false };
    if (messages.length >= TOTAL.messages || sizeOf(messages) >= TOTAL.base64Bytes) break;
    until = since - 1;
    if (slice.messages.length < SLICE.messages / 3) span *= 2;
  }
  return { messages, isCut: true };
}

/** `age` is the length of the range, such as `15m`. */
export async function loadHistory(tenant: string, filter: string, age: string, signal: AbortSignal): Promise<History> {
  const deadline = Date.now() + TOTAL.ms;
  const read = sliceReader(tenant, filter, deadline, signal);
  const oldest = await read(age);
  const [start, end] = [timeOf(oldest.messages[0]), timeOf(oldest.messages.at(-1))];
  if (!oldest.isCut || !start || !end) return oldest;
  const newest = await readBackwards(read, start, Math.max(1000, 0.8 * (end - start)), deadline);
  return newest.messages.length > 0 ? { ...newest, begins: oldest.begins } : oldest;
}
