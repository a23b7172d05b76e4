import { Code } from "@mantine/core";
import type { Schemas } from "../api/client";
import { Warning } from "./alerts";
import { Dialog, RowButton } from "./dialog";
import { formatBytes } from "./format";
import { OriginFacts } from "./Origin";
import { DialogTabs } from "./tabs";
import { CodeBlock, Literal } from "./values";

export const MAX_SHOWN_BYTES = 64 * 1024;
const PREVIEW_BYTES = 70;
const BYTES_PER_ROW = 16;

/** Keeps a leading byte order mark, so that it is shown. */
const newDecoder = () => new TextDecoder("utf-8", { ignoreBOM: true });

function hexDump(bytes: Uint8Array) {
  const rows = [];
  for (let offset = 0; offset < bytes.length; offset += BYTES_PER_ROW) {
    const row = [...bytes.subarray(offset, offset + BYTES_PER_ROW)];
    const hex = row.map((byte) => byte.toString(16).padStart(2, "0")).join(" ");
    const ascii = String.fromCharCode(...row).replace(/[^ -~]/g, ".");
    rows.push(`${offset.toString(16).padStart(4, "0")}  ${hex.padEnd(3 * BYTES_PER_ROW)} ${ascii}`);
  }
  return rows.join("\n");
}

/** Keeps a number as written where the browser can: parsing would round a 64-bit ID or timestamp. */
function exactNumber(_key: string, value: unknown, context?: { source: string }) {
  const { rawJSON } = JSON as { rawJSON?: (source: string) => unknown };
  return typeof value === "number" && rawJSON && context ? rawJSON(context.source) : value;
}

function indentJson(text: string) {
  try {
    return JSON.stringify(JSON.parse(text.replace(/^\uFEFF/, ""), exactNumber), null, 2);
  } catch {
    return undefined;
  }
}

function Json({ text }: { text: string }) {
  const json = indentJson(text);
  return json ? <CodeBlock>{json}</CodeBlock> : <Warning>These bytes are not valid JSON.</Warning>;
}

/** Decodes as much of a payload as is shown. */
export const fromBase64 = (base64: string) =>
  Uint8Array.from(atob(base64).slice(0, MAX_SHOWN_BYTES), (char) => char.charCodeAt(0));

interface Props {
  /** The start of the payload, whose whole length is `size`. */
  bytes: Uint8Array;
  size: number;
  origin?: Schemas["OriginView"] | null;
}

export function Payload({ bytes, size, origin }: Props) {
  const text = newDecoder().decode(bytes);
  return (
    <>
      <OriginFacts origin={origin} />
      {size > bytes.length && (
        <Warning>
          Showing the first {formatBytes(bytes.length)} of {formatBytes(size)}.
        </Warning>
      )}
      <DialogTabs
        tabs={{
          Text: <CodeBlock>{text}</CodeBlock>,
          JSON: <Json text={text} />,
          Hex: (
            <Code block p="sm" tabIndex={0}>
              {hexDump(bytes)}
            </Code>
          ),
        }}
      />
    </>
  );
}

export function PayloadPreview({ bytes }: Pick<Props, "bytes">) {
  const cut = bytes.length > PREVIEW_BYTES;
  const text = newDecoder().decode(bytes.subarray(0, PREVIEW_BYTES), { stream: cut });
  return <Literal>{text.replace(/[ \t\r\n]+/g, " ") + (cut ? "…" : "")}</Literal>;
}

export const PayloadButton = ({ topic, ...payload }: Props & { topic: string }) => (
  <RowButton label="View" needs="viewer">
    <Dialog title={topic}>
      <Payload {...payload} />
    </Dialog>
  </RowButton>
);
