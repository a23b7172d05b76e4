import { useMutation, type MutateOptions, type UseMutationOptions } from "@tanstack/react-query";
import { useRef } from "react";

/** A mutation whose `submit` does nothing while it is running. A disabled button takes effect too late for that. */
export function useSubmit<Result, Input>(options: UseMutationOptions<Result, Error, Input>) {
  const mutation = useMutation(options);
  const isRunning = useRef(false);
  function submit(input: Input, callbacks?: MutateOptions<Result, Error, Input>) {
    if (isRunning.current) return;
    isRunning.current = true;
    void mutation
      .mutateAsync(input, callbacks)
      // The caller shows `error`.
      .catch(() => undefined)
      .finally(() => (isRunning.current = false));
  }
  return { ...mutation, submit };
}
