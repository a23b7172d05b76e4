import { Alert, Group } from "@mantine/core";
import { api } from "../../api/client";
import { FormDialog, RowButton } from "../../ui/dialog";
import { useActiveAlarms } from "../alarms/ActiveAlarms";
import { HOLD_TEXT, isHold } from "./hold";

/** Explains why the connectors of a restored copy are disabled. Only a global login gets that alarm. */
export function HoldNotice() {
  if (!useActiveAlarms().data?.items.some(isHold)) return null;
  return (
    <Alert role="note" color="yellow" py="xs">
      <Group justify="space-between" gap="xs">
        <span>{HOLD_TEXT}. They keep their backlog.</span>
        <RowButton label="Start connectors">
          <FormDialog
            danger
            title="Start the connectors of all tenants?"
            verb="Start"
            submit={() => api.DELETE("/connector-hold")}
          >
            Do this only if this broker replaces the original. The enabled connectors send their backlog, and bridges
            take over the original's sessions at their remote brokers.
          </FormDialog>
        </RowButton>
      </Group>
    </Alert>
  );
}
