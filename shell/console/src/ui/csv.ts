export type Cell = string | number | boolean | null | undefined;

/**
 * An apostrophe keeps a spreadsheet from running text as a formula. It also goes after `;`, tabs and line breaks,
 * where a spreadsheet that expects another delimiter starts a new cell.
 */
function escapeCell(cell: Cell) {
  if (typeof cell !== "string") return String(cell ?? "");
  const text = cell.replace(/(^|[;\t\r\n])(?=[\s"]*[=+\-@＝＋－＠])/g, "$1'");
  return `"${text.replaceAll('"', '""')}"`;
}

export function downloadCsv(name: string, rows: Cell[][]) {
  const lines = rows.map((row) => `${row.map(escapeCell).join(",")}\r\n`);
  // Excel needs the byte order mark to recognise UTF-8.
  const href = URL.createObjectURL(new Blob(["\uFEFF", lines.join("")], { type: "text/csv" }));
  Object.assign(document.createElement("a"), { href, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(href), 60_000);
}

/** Without a byte order mark, UTF-16 shows in the zero byte of the header's first letter. */
function encodingOf([first, second]: Uint8Array) {
  if (first === 0xff || second === 0) return "utf-16le";
  return first === 0xfe || first === 0 ? "utf-16be" : "utf-8";
}

/** Throws unless the file is UTF-8 or UTF-16: guessing a code page could silently alter passwords. */
export async function readCsv(file: File) {
  const bytes = new Uint8Array(await file.arrayBuffer());
  return new TextDecoder(encodingOf(bytes), { fatal: true }).decode(bytes);
}
