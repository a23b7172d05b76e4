import { createContext, useContext, useEffect, useRef, useState, type ReactNode } from "react";
import { ScopeContext, useScope, type Scope } from "../app/scope";

interface Host {
  /** Replaces the open dialog, or with null closes it. */
  show: (dialog: ReactNode, warnings?: string[]) => void;
  /** Those of the change that led to the open dialog. */
  warnings: string[];
  setHeld: (isHeld: boolean) => void;
}

const HostContext = createContext<Host>({ show: () => undefined, warnings: [], setHeld: () => undefined });

export const useDialogHost = () => useContext(HostContext);

/** While `isHeld`, Back leaves the dialog open, and the browser asks before it reloads or closes the tab. */
export function useHold(isHeld: boolean) {
  const { setHeld } = useDialogHost();
  useEffect(() => {
    setHeld(isHeld);
    return () => setHeld(false);
  }, [isHeld, setHeld]);
}

/**
 * Holds the open dialog. Its props and its tenant stay as they were when it opened, so polling cannot advance the
 * revision that a form sends in `If-Match`, and Back cannot point it at another tenant.
 */
export function DialogHost({ children }: { children: ReactNode }) {
  const scope = useScope();
  const [open, setOpen] = useState<{ dialog: ReactNode; warnings: string[]; scope: Scope }>();
  const [isHeld, setHeld] = useState(false);
  const opener = useRef<Element>(null);
  function show(dialog: ReactNode, warnings: string[] = []) {
    if (!open) opener.current = document.activeElement;
    setOpen((former) => (dialog ? { dialog, warnings, scope: former?.scope ?? scope } : undefined));
    if (!dialog && opener.current instanceof HTMLElement) opener.current.focus();
  }
  useEffect(() => {
    const listening = new AbortController();
    if (isHeld) addEventListener("beforeunload", (event) => event.preventDefault(), { signal: listening.signal });
    else addEventListener("hashchange", () => setOpen(undefined), { signal: listening.signal });
    return () => listening.abort();
  }, [isHeld]);
  return (
    <HostContext value={{ show, warnings: open?.warnings ?? [], setHeld }}>
      {children}
      {open && <ScopeContext value={open.scope}>{open.dialog}</ScopeContext>}
    </HostContext>
  );
}
