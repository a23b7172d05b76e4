// Reads a whole range of time, oldest first, in bounded memory.
import { api, ApiError, bodyOf, type Schemas } from "../../api/client";
import { Readings } from "./readings";

export type StoredMessage = Schemas["StoredMessage"];

const PAGE_SIZE = 1000;
const MAX_LISTED_MESSAGES = 5000;
const MAX_LISTED_CHARACTERS = 16 << 20;

export interface Progress {
  count: number;
  /** The time of the last message that was read. */
  reached?: number;
}

export interface History extends Progress {
  /** The last messages that were read, oldest first. */
  messages: StoredMessage[];
  readings: Readings;
  /** The read was stopped, or failed with `error`, before the end of the range. */
  isCut: boolean;
  error?: ApiError;
  /** Messages were evicted during the read. */
  hasGap: boolean;
  /** The number of messages that a node rule denies to the caller. */
  withheld: number;
  /** Set if the range starts before the history: the time from which that is complete. */
  begins?: number;
}

interface Control {
  /** Discards the read. */
  signal: AbortSignal;
  /** Ends the read and keeps its result so far. */
  isStopped: () => boolean;
  onProgress: (progress: Progress) => void;
}

export const timeOf = (message?: StoredMessage) => message?.origin?.time;

const sizeOf = ({ topic, payload, user_properties }: StoredMessage) =>
  topic.length + payload.length + user_properties.join().length;

function newest(messages: StoredMessage[]) {
  const listed = [];
  let characters = 0;
  for (const message of messages.toReversed()) {
    if (listed.length >= MAX_LISTED_MESSAGES || characters >= MAX_LISTED_CHARACTERS) break;
    listed.push(message);
    characters += sizeOf(message);
  }
  return listed.reverse();
}

function addPage(history: History, page: Schemas["HistoryView"], isFirst: boolean) {
  for (const message of page.items) {
    const at = timeOf(message);
    if (!at) continue;
    // The only numbers in a receipt are times and codes.
    if (!message.topic.startsWith("$receipts/")) history.readings.add(at, message.topic, message.payload);
    history.reached = at;
  }
  history.messages = newest([...history.messages, ...page.items]);
  history.count += page.items.length;
  history.withheld += page.withheld;
  if (!page.incomplete) return;
  if (isFirst) history.begins = page.begins;
  else history.hasGap = true;
}

/** `age` is the length of the range, such as `15m`. */
export async function loadHistory(tenant: string, filter: string, age: string, control: Control): Promise<History> {
  const history: History = {
    count: 0,
    messages: [],
    readings: new Readings(),
    isCut: false,
    hasGap: false,
    withheld: 0,
  };
  let after: string | undefined;
  do {
    control.signal.throwIfAborted();
    control.onProgress({ count: history.count, reached: history.reached });
    const query = { filter, limit: PAGE_SIZE, ...(after ? { after } : { since: age }) };
    try {
      const page = await bodyOf(api.GET("/tenants/{tenant}/history", { params: { path: { tenant }, query } }));
      addPage(history, page, !after);
      after = page.next ?? undefined;
    } catch (error) {
      if (!after || !(error instanceof ApiError) || error.status === 401) throw error;
      return { ...history, isCut: true, error };
    }
  } while (after && !control.isStopped());
  return { ...history, isCut: after !== undefined };
}
