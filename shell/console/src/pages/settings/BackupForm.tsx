import { useThrottledState } from "@mantine/hooks";
import { useScope } from "../../app/scope";
import { Warning } from "../../ui/alerts";
import { Dialog, FormDialog } from "../../ui/dialog";
import { TenantField } from "../../ui/fields";
import type { FormValues } from "../../ui/form";
import { formatBytes } from "../../ui/format";
import { useCloseSignal } from "../../ui/useCloseSignal";
import { saveBackup } from "./backup";

const PROGRESS_INTERVAL_MS = 200;

export function BackupForm() {
  const { selectedTenant } = useScope();
  const closeSignal = useCloseSignal();
  const [received, setReceived] = useThrottledState(0, PROGRESS_INTERVAL_MS);

  async function download(form: FormValues) {
    let size = 0;
    const isSaved = await saveBackup(form.optional("tenant"), closeSignal(), (bytes) => setReceived((size = bytes)));
    return (
      isSaved && (
        <Dialog title="Backup downloaded">
          The file has {formatBytes(size)}. To verify its checksum, run mast restore FILE --check.
        </Dialog>
      )
    );
  }

  return (
    <FormDialog stoppable title="Download a backup" verb="Download" submit={download}>
      <TenantField initial={selectedTenant} />
      <Warning>The file is not encrypted. It holds messages, password hashes, keys and connector credentials.</Warning>
      {received > 0 && <div role="status">{formatBytes(received)} received</div>}
    </FormDialog>
  );
}
