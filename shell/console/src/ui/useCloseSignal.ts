import { useEffect, useRef } from "react";

/** Returns a getter for a signal that aborts when the component unmounts, so that closing a dialog stops its work. */
export function useCloseSignal() {
  const controller = useRef<AbortController>(null);
  useEffect(() => {
    const own = (controller.current = new AbortController());
    return () => own.abort();
  }, []);
  return () => controller.current?.signal ?? AbortSignal.abort();
}
