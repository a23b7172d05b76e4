import { useQuery } from "@tanstack/react-query";
import { ON_DEMAND } from "../../api/cache";
import { api, bodyOf } from "../../api/client";
import { useScope } from "../../app/scope";
import { formatBytes } from "../../ui/format";
import { Note } from "../../ui/Page";
import { fromBase64, MAX_SHOWN_BYTES, PayloadPreview } from "../../ui/Payload";

export interface Retained {
  topic: string;
  size: number;
}

/** Values load one after another, because the broker limits a tenant's concurrent requests. */
let previousRead: Promise<unknown> = Promise.resolve();

/** Reads a listed message, as lists carry no payloads. A large one is read only by View. */
export function useRetainedValue({ topic, size }: Retained) {
  const params = { path: { tenant: useScope().tenant }, query: { topic } };
  return useQuery({
    ...ON_DEMAND,
    gcTime: 0,
    enabled: size <= MAX_SHOWN_BYTES,
    queryKey: ["retained-value", params, size],
    async queryFn({ signal }) {
      const read = previousRead.then(() => {
        signal.throwIfAborted();
        return bodyOf(api.GET("/tenants/{tenant}/retained/message", { params }));
      });
      previousRead = read.catch(() => undefined);
      return fromBase64((await read).payload);
    },
  });
}

const isBinary = (bytes: Uint8Array) => /\uFFFD|[^\P{Cc}\s]/u.test(new TextDecoder().decode(bytes));

export function RetainedValue(message: Retained) {
  const { data, error, isLoading } = useRetainedValue(message);
  const size = formatBytes(message.size);
  if (isLoading) return <Note>…</Note>;
  if (error) return <Note>{size}, not readable</Note>;
  if (!data) return <Note>{size}</Note>;
  return isBinary(data) ? <Note>{size} of binary data</Note> : <PayloadPreview bytes={data} />;
}
