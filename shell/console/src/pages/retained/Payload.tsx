import { Code } from "@mantine/core";
import { Warning } from "../../ui/alerts";
import { formatBytes } from "../../ui/format";
import { TabSet } from "../../ui/TabSet";
import { CodeBlock } from "../../ui/values";

const MAX_SHOWN_BYTES = 64 * 1024;
const BYTES_PER_ROW = 16;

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
    return JSON.stringify(JSON.parse(text, exactNumber), null, 2);
  } catch {
    return undefined;
  }
}

function Json({ text }: { text: string }) {
  const json = indentJson(text);
  return json ? <CodeBlock>{json}</CodeBlock> : <Warning>These bytes are not valid JSON.</Warning>;
}

export function Payload({ base64 }: { base64: string }) {
  const binary = atob(base64);
  const bytes = Uint8Array.from(binary.slice(0, MAX_SHOWN_BYTES), (char) => char.charCodeAt(0));
  const text = new TextDecoder().decode(bytes);
  return (
    <>
      {binary.length > bytes.length && (
        <Warning>
          Showing the first {formatBytes(bytes.length)} of {formatBytes(binary.length)}.
        </Warning>
      )}
      <TabSet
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
