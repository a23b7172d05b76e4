import { Button, CopyButton as Clipboard, type ButtonProps } from "@mantine/core";
import type { ReactNode } from "react";

/** Hidden outside a secure context, where browsers offer no clipboard. */
export function CopyButton({ value, ...props }: ButtonProps & { value: string }): ReactNode {
  if (!isSecureContext) return null;
  return (
    <Clipboard value={value}>
      {({ copied, copy }) => (
        <Button ml="auto" {...props} onClick={copy}>
          {copied ? "Copied" : "Copy"}
        </Button>
      )}
    </Clipboard>
  );
}
