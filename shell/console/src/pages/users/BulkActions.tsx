import { Button, Group } from "@mantine/core";
import { useMutation } from "@tanstack/react-query";
import { useState } from "react";
import { api, type Schemas } from "../../api/client";
import { loadPage, type PageLoader } from "../../api/paging";
import { useScope } from "../../app/scope";
import { ErrorAlert } from "../../ui/alerts";
import { DialogButton, FormDialog } from "../../ui/dialog";
import { formatCount } from "../../ui/format";
import { Note } from "../../ui/Page";
import { useCloseSignal } from "../../ui/useCloseSignal";

type Action = Schemas["UserAction"];

const NAMES_PER_REQUEST = 150;
const NAMES_SHOWN = 5;
const ACTIONS: { action: Action; verb: string; effect: string }[] = [
  { action: "enable", verb: "Enable", effect: "They can log in again." },
  { action: "disable", verb: "Disable", effect: "They cannot log in until you enable them." },
  { action: "delete", verb: "Delete", effect: "Their clients are disconnected. Persistent sessions remain." },
];

type FormProps = (typeof ACTIONS)[number] & { names: string[]; onChanged: (names: string[]) => void };

/** Each request is atomic. After a failure, submitting again continues with the remaining users. */
function BulkForm({ action, verb, effect, names, onChanged }: FormProps) {
  const { tenant } = useScope();
  const [done, setDone] = useState(0);
  const closeSignal = useCloseSignal();

  async function send() {
    for (let start = done; start < names.length && !closeSignal().aborted; start += NAMES_PER_REQUEST) {
      const part = names.slice(start, start + NAMES_PER_REQUEST);
      await api.POST("/tenants/{tenant}/user-batch", { params: { path: { tenant } }, body: { action, names: part } });
      setDone(start + part.length);
      onChanged(part);
    }
  }

  const total = formatCount(names.length);
  return (
    <FormDialog
      stoppable
      danger={action !== "enable"}
      title={`${verb} ${total} ${names.length === 1 ? "user" : "users"}?`}
      verb={verb}
      submit={send}
    >
      <div className="wrap">
        {names.slice(0, NAMES_SHOWN).join(", ")}
        {names.length > NAMES_SHOWN && ` and ${formatCount(names.length - NAMES_SHOWN)} more`}
      </div>
      {effect}
      {done > 0 && (
        <div role="status">
          {formatCount(done)} of {total} done
        </div>
      )}
    </FormDialog>
  );
}

interface Props {
  selected: ReadonlySet<string>;
  /** Loads the users that match the search. */
  load: PageLoader<Schemas["UserView"]>;
  select: (names: Set<string>) => void;
  deselect: (names: string[]) => void;
}

export function BulkActions({ selected, load, select, deselect }: Props) {
  const all = useMutation({ mutationFn: () => loadPage(load, Infinity) });
  // Unlike a callback of the mutation itself, this one does not run after a new search has cleared the selection.
  const selectAll = (): void =>
    all.mutate(undefined, { onSuccess: ({ items }) => select(new Set(items.map((user) => user.name))) });
  return (
    <Group gap="xs" ml="auto">
      <Note>
        {formatCount(selected.size)} selected{all.data?.next && ", the most at one time"}
      </Note>
      <Button variant="subtle" size="compact-sm" fw={500} loading={all.isPending} onClick={selectAll}>
        Select all pages
      </Button>
      <Button variant="subtle" size="compact-sm" fw={500} onClick={() => select(new Set())}>
        Clear
      </Button>
      {ACTIONS.map((entry) => (
        <DialogButton
          key={entry.action}
          size="xs"
          label={`${entry.verb} selected`}
          {...(entry.action === "delete" ? { variant: "light", color: "red" } : { variant: "default" })}
        >
          <BulkForm {...entry} names={[...selected]} onChanged={deselect} />
        </DialogButton>
      ))}
      <ErrorAlert error={all.error} />
    </Group>
  );
}
