import { downloadBlob } from "./download";

export type Cell = string | number | boolean | null | undefined;

const PLAIN_NUMBER = /^[+-]?\d+(\.\d+)?$/;

/**
 * An apostrophe keeps a spreadsheet from running text as a formula. It also goes after `;`, tabs and line breaks,
 * where a spreadsheet that expects another delimiter starts a new cell.
 */
function escapeCell(cell: Cell) {
  if (typeof cell !== "string") return String(cell ?? "");
  if (PLAIN_NUMBER.test(cell)) return `"${cell}"`;
  const text = cell.replace(/(^|[;\t\r\n])(?=[\s"]*[=+\-@＝＋－＠])/g, "$1'").replace(/^[\t\r]/, "'$&");
  return `"${text.replaceAll('"', '""')}"`;
}

export function downloadCsv(name: string, rows: Cell[][]) {
  const lines = rows.map((row) => `${row.map(escapeCell).join(",")}\r\n`);
  // Excel needs the byte order mark to recognise UTF-8.
  downloadBlob(name, new Blob(["\uFEFF", lines.join("")], { type: "text/csv" }));
}

/** Without a byte order mark, UTF-16 shows in the zero byte of the header's first letter. */
function encodingOf([first, second]: Uint8Array) {
  if (first === 0xff || second === 0) return "utf-16le";
  return first === 0xfe || first === 0 ? "utf-16be" : "utf-8";
}

/** Windows-1252 text has no UTF-8 sequences, unassigned bytes or long runs of non-ASCII bytes. */
function isWindows1252(bytes: Uint8Array, text: string) {
  const hasUtf8 = /[^\p{ASCII}\uFFFD]/u.test(new TextDecoder("utf-8", { ignoreBOM: true }).decode(bytes));
  return !hasUtf8 && !/[\x80-\x9F]|\P{ASCII}{4}/u.test(text);
}

/** Reads UTF-8, UTF-16 or Excel's Windows-1252, and throws otherwise: a wrong code page would alter passwords. */
export async function readCsv(file: File) {
  const bytes = new Uint8Array(await file.arrayBuffer());
  const encoding = encodingOf(bytes);
  try {
    return { text: new TextDecoder(encoding, { fatal: true }).decode(bytes), guessed: false };
  } catch (error) {
    const text = new TextDecoder("windows-1252").decode(bytes);
    if (encoding !== "utf-8" || !isWindows1252(bytes, text)) throw error;
    return { text, guessed: true };
  }
}
