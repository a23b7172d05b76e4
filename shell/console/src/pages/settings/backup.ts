import { api, ApiError, bodyOf } from "../../api/client";
import { downloadBlob } from "../../ui/download";

// The framing of a backup file; see docs/adr/0008-backup-file.md.
const FILE_HEADER_BYTES = 12;
const FRAME_HEADER_BYTES = 5;
const END = 8;
const FAILED = 9;

type SavePicker = (options: { suggestedName: string }) => Promise<FileSystemFileHandle>;

const failure = (reason: string) =>
  new ApiError("backup_failed", `The backup failed: ${reason}`, "No backup was saved.");

/** Passes a backup through, and fails unless it ends with its last frame: the HTTP status precedes any failure. */
function checkFrames(onProgress: (bytes: number) => void) {
  const decoder = new TextDecoder();
  let header: number[] = [];
  let kind: number | undefined;
  let bodyLeft = FILE_HEADER_BYTES;
  let reason = "";
  let total = 0;
  return new TransformStream<Uint8Array, Uint8Array>({
    transform(chunk, output) {
      for (let at = 0; at < chunk.length;) {
        const part = chunk.subarray(at, at + (bodyLeft || FRAME_HEADER_BYTES - header.length));
        at += part.length;
        if (bodyLeft > 0) {
          bodyLeft -= part.length;
          if (kind === FAILED) reason += decoder.decode(part, { stream: true });
        } else if (header.push(...part) === FRAME_HEADER_BYTES) {
          kind = header[0];
          bodyLeft = header.slice(1).reduce((length, byte) => length * 256 + byte);
          header = [];
        }
      }
      onProgress((total += chunk.length));
      output.enqueue(chunk);
    },
    flush() {
      if (kind !== END || bodyLeft > 0) throw failure(reason || "the download ended early");
    },
  });
}

/** Writes straight to a file where the browser can. Otherwise it collects a blob. Null if the user cancels. */
async function openTarget(name: string): Promise<WritableStream | null> {
  const { showSaveFilePicker } = window as { showSaveFilePicker?: SavePicker };
  if (showSaveFilePicker) {
    try {
      return await (await showSaveFilePicker({ suggestedName: name })).createWritable();
    } catch (error) {
      if (error instanceof DOMException && error.name === "AbortError") return null;
      // A policy can forbid the picker and still allow downloads.
    }
  }
  // Browsers can move blobs to disk, unlike arrays.
  const parts: Blob[] = [];
  return new WritableStream({
    write: (chunk) => void parts.push(new Blob([chunk])),
    close: () => downloadBlob(name, new Blob(parts, { type: "application/octet-stream" })),
  });
}

/** Saves a backup of one tenant or of everything. Returns false if the user chooses no file. */
export async function saveBackup(tenant: string | undefined, signal: AbortSignal, onProgress: (bytes: number) => void) {
  const target = await openTarget(`${tenant ?? "mast"}-${new Date().toISOString().slice(0, 10)}.backup`);
  if (!target) return false;
  try {
    const body = await bodyOf(
      api.POST("/backup", {
        body: { tenant },
        parseAs: "stream",
        // The usual timeout would end a large download.
        fetch: (request) => fetch(request, { cache: "no-store", signal }),
      }),
    );
    if (!body) throw failure("the response is empty");
    await body.pipeThrough(checkFrames(onProgress)).pipeTo(target, { signal });
    return true;
  } catch (error) {
    await target.abort().catch(() => undefined);
    throw error instanceof ApiError ? error : failure(error instanceof Error ? error.message : String(error));
  }
}
