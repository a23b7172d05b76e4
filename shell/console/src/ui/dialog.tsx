import { Button, Group, Modal, Stack, type ButtonProps } from "@mantine/core";
import { useMutation } from "@tanstack/react-query";
import {
  createContext,
  isValidElement,
  useContext,
  useRef,
  useState,
  useSyncExternalStore,
  type ReactNode,
} from "react";
import { cache } from "../api/cache";
import { currentQuestion, watchQuestion } from "../api/consent";
import type { Operation } from "../api/nodeRules";
import { useHasRole, type Role } from "../app/scope";
import { Warning } from "./alerts";
import type { FormValues } from "./form";
import { Form, FormError, SubmitButton } from "./inputs";
import { printable } from "./printable";

const ShowDialog = createContext<(dialog: ReactNode) => void>(() => undefined);

/**
 * Holds the open dialog. Its props stay as they were when it opened, so polling cannot advance the revision that a
 * form sends in `If-Match`.
 */
export function DialogHost({ children }: { children: ReactNode }) {
  const [dialog, setDialog] = useState<ReactNode>(null);
  const opener = useRef<Element>(null);
  function show(next: ReactNode) {
    if (!dialog) opener.current = document.activeElement;
    setDialog(next);
    if (!next && opener.current instanceof HTMLElement) opener.current.focus();
  }
  return (
    <ShowDialog value={show}>
      {children}
      {dialog}
    </ShowDialog>
  );
}

type OpenerProps = Omit<ButtonProps, "children"> & {
  label: string;
  needs?: Role;
  /** The reason why the broker would refuse the action now. It disables the button and becomes its tooltip. */
  unavailable?: string | false;
  children: ReactNode;
};

/** A button that opens its child dialog. It is hidden from roles below `needs`. */
export function DialogButton({ label, needs = "admin", unavailable, children, ...props }: OpenerProps) {
  const show = useContext(ShowDialog);
  if (!useHasRole(needs)) return null;
  return (
    <Button {...props} disabled={Boolean(unavailable)} title={unavailable || undefined} onClick={() => show(children)}>
      {label}
    </Button>
  );
}

export const RowButton = (props: OpenerProps) => (
  <DialogButton variant="subtle" size="compact-sm" fw={500} {...props} />
);

export function Dialog({ title, children }: { title: string; children: ReactNode }) {
  const show = useContext(ShowDialog);
  // Escape reaches every open modal, but must close only a list of consequences above this one.
  const isCovered = useSyncExternalStore(watchQuestion, currentQuestion) !== null;
  // The scroll lock would inject a <style> element.
  return (
    <Modal
      opened
      size={680}
      padding="lg"
      title={<b className="wrap">{printable(title)}</b>}
      lockScroll={false}
      returnFocus={false}
      closeOnClickOutside={false}
      closeOnEscape={!isCovered}
      closeButtonProps={{ "aria-label": "Close" }}
      onClose={() => show(null)}
    >
      <Stack fz="sm">{children}</Stack>
    </Modal>
  );
}

/** The dialog that follows a saved form, or null if there are no warnings. */
export function warningsDialog(warnings: string[] = []): ReactNode {
  if (warnings.length === 0) return null;
  return (
    <Dialog title="Saved with warnings">
      {warnings.map((warning) => (
        <Warning key={warning}>{warning}</Warning>
      ))}
    </Dialog>
  );
}

interface FormProps {
  title: string;
  verb?: string;
  danger?: boolean;
  /** Shown while a slow change is running. */
  progress?: string;
  /** Sends the change. If it resolves to an element, that dialog opens next. If it fails, the input stays. */
  submit: (form: FormValues) => Promise<unknown>;
  /** See `Form`. */
  operations?: (form: FormValues) => Operation[];
  children: ReactNode;
}

export function FormDialog({ title, verb = "Save", danger, progress, submit, operations, children }: FormProps) {
  const show = useContext(ShowDialog);
  const change = useMutation({ mutationFn: submit, onSettled: () => cache.invalidateQueries() });
  const send = (form: FormValues) =>
    change.mutate(form, { onSuccess: (next) => show(isValidElement(next) ? next : null) });
  return (
    <Dialog title={title}>
      <Form submit={send} error={change.error} operations={operations}>
        {children}
        <Stack className="form-footer">
          <FormError />
          {progress && change.isPending && <div role="status">{progress}</div>}
          <Group justify="end" gap="xs">
            <Button variant="default" onClick={() => show(null)}>
              Cancel
            </Button>
            <SubmitButton color={danger ? "red" : undefined} loading={change.isPending}>
              {verb}
            </SubmitButton>
          </Group>
        </Stack>
      </Form>
    </Dialog>
  );
}

type ConfirmProps = Pick<FormProps, "submit" | "children"> &
  Pick<OpenerProps, "needs" | "unavailable"> & { verb: string; subject: string };

/** A destructive row action. The children explain its consequence. */
export function ConfirmButton({ verb, subject, needs, unavailable, ...form }: ConfirmProps) {
  return (
    <RowButton label={verb} needs={needs} unavailable={unavailable} color="red">
      <FormDialog danger title={`${verb} ${subject}?`} verb={verb} {...form} />
    </RowButton>
  );
}
