import { Button, Group, Modal, Stack, type ButtonProps } from "@mantine/core";
import type { QueryKey } from "@tanstack/react-query";
import { isValidElement, useSyncExternalStore, type ReactNode } from "react";
import { cache } from "../api/cache";
import { currentQuestion, watchQuestion } from "../api/consent";
import type { Operation } from "../api/nodeRules";
import { collectWarnings } from "../api/warnings";
import { inConsoleTerms } from "../api/wording";
import { useHasRole, type Role } from "../app/scope";
import { Warning } from "./alerts";
import { useDialogHost, useHold } from "./DialogHost";
import type { FormValues } from "./form";
import { Form, FormError, SubmitButton } from "./inputs";
import { printable } from "./printable";
import { useSubmit } from "./useSubmit";

type OpenerProps = Omit<ButtonProps, "children"> & {
  label: string;
  needs?: Role;
  /** The reason why the broker would refuse the action now. It disables the button and becomes its tooltip. */
  unavailable?: string | false;
  children: ReactNode;
};

/** A button that opens its child dialog. It is hidden from roles below `needs`. */
export function DialogButton({ label, needs = "admin", unavailable, children, ...props }: OpenerProps) {
  const { show } = useDialogHost();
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

interface DialogProps {
  title: string;
  /** A change is running. The dialog cannot be closed, because that would hide the result without stopping it. */
  busy?: boolean;
  /** It shows something that cannot be read again, so only its Close button closes it. */
  hasSecret?: boolean;
  children?: ReactNode;
}

export function Dialog({ title, busy = false, hasSecret = false, children }: DialogProps) {
  const { show, warnings } = useDialogHost();
  const isHeld = busy || hasSecret;
  useHold(isHeld);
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
      closeOnEscape={!isCovered && !isHeld}
      closeButtonProps={{ "aria-label": "Close", disabled: busy }}
      onClose={() => show(null)}
    >
      {/* With the focus on Close, a second Enter that was meant for the form would discard the secret. */}
      <Stack fz="sm" {...(hasSecret && { tabIndex: -1, "data-autofocus": true, className: "secret" })}>
        {warnings.map((warning) => (
          <Warning key={warning}>{inConsoleTerms(warning)}</Warning>
        ))}
        {children}
      </Stack>
    </Modal>
  );
}

interface ChangeOptions {
  /** The queries that the change affects. Default: all. */
  queryKey?: QueryKey;
  /** Called after a change that has no result or warning to show. */
  onDone?: () => void;
}

/** Sends a change once. Then it opens the dialog that `send` resolves to, if any, with the broker's warnings. */
export function useChange<Input>(send: (input: Input) => Promise<unknown>, { queryKey, onDone }: ChangeOptions = {}) {
  const { show } = useDialogHost();
  const change = useSubmit({
    mutationFn: (input: Input) => collectWarnings(() => send(input)),
    onSettled: () => cache.invalidateQueries({ queryKey }),
  });
  function finish({ result, warnings }: { result: unknown; warnings: string[] }) {
    if (isValidElement(result)) show(result, warnings);
    else if (warnings.length > 0) show(<Dialog title="Saved with warnings" />, warnings);
    else onDone?.();
  }
  return { ...change, submit: (input: Input) => change.submit(input, { onSuccess: finish }) };
}

interface FormProps {
  title: string;
  verb?: string;
  danger?: boolean;
  /** Shown while a slow change is running. */
  progress?: string;
  /** `submit` stops its work when the dialog closes (see `useCloseSignal`), so Cancel stays available. */
  stoppable?: boolean;
  /** Sends the change. If it resolves to an element, that dialog opens next. If it fails, the input stays. */
  submit: (form: FormValues) => Promise<unknown>;
  /** See `Form`. */
  operations?: (form: FormValues) => Operation[];
  children: ReactNode;
}

export function FormDialog({
  title,
  verb = "Save",
  danger,
  progress,
  stoppable,
  submit,
  operations,
  children,
}: FormProps) {
  const { show } = useDialogHost();
  const close = () => show(null);
  const change = useChange(submit, { onDone: close });
  const busy = change.isPending && !stoppable;
  return (
    <Dialog title={title} busy={busy}>
      <Form submit={change.submit} error={change.error} operations={operations}>
        {children}
        <Stack className="form-footer">
          <FormError />
          {progress && change.isPending && <div role="status">{progress}</div>}
          <Group justify="end" gap="xs">
            <Button variant="default" disabled={busy} onClick={close}>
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
