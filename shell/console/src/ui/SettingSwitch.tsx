import { Group, Paper, Switch } from "@mantine/core";
import type { QueryKey } from "@tanstack/react-query";
import { useHasRole } from "../app/scope";
import { ErrorAlert } from "./alerts";
import { useChange } from "./dialog";
import { lockOf } from "./values";

interface Props {
  label: string;
  description: string;
  enabled: boolean;
  owner?: string;
  save: (enabled: boolean) => Promise<unknown>;
  /** The query that `enabled` comes from. */
  queryKey: QueryKey;
}

/** A switch that saves at once. */
export function SettingSwitch({ label, description, enabled, owner, save, queryKey }: Props) {
  const mayChange = useHasRole("admin");
  const change = useChange(save, { queryKey });
  const lock = lockOf(owner);
  return (
    <>
      <ErrorAlert error={change.error} />
      <Paper withBorder p="md">
        <Group justify="space-between">
          <Switch
            label={label}
            description={description}
            checked={change.isPending ? change.variables : enabled}
            disabled={!mayChange || Boolean(lock)}
            onChange={(event) => change.submit(event.target.checked)}
          />
          {lock}
        </Group>
      </Paper>
    </>
  );
}
