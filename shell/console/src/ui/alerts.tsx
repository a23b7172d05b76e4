import { Alert, Text } from "@mantine/core";
import { CircleAlert, Lock, TriangleAlert } from "lucide-react";
import type { ReactNode } from "react";
import { ApiError, hasCode } from "../api/client";
import { inConsoleTerms } from "../api/wording";
import { Status } from "./values";

export function ErrorAlert({ error }: { error: Error | null }) {
  if (!error) return null;
  if (hasCode(error, "changed_meanwhile")) {
    return (
      <Warning>
        Someone else changed this while you were editing, so nothing was saved. Close this form and open it again to
        start from their version.
      </Warning>
    );
  }
  const Icon = hasCode(error, "owned_by_file") || hasCode(error, "owned_by_plan") ? Lock : CircleAlert;
  return (
    <Alert color="red" className="wrap" icon={<Icon size={18} />} title={error.message}>
      {error instanceof ApiError && error.hint}
    </Alert>
  );
}

export const Warning = ({ children }: { children: ReactNode }) => (
  <Alert color="yellow" className="wrap" icon={<TriangleAlert size={18} />}>
    {children}
  </Alert>
);

/** The broker's warnings about the object in a table row. */
export function RowWarnings({ warnings = [] }: { warnings?: string[] }) {
  return warnings.map((warning) => (
    <Text key={warning} component="div" size="xs" maw={320} className="last-error">
      <Status color="yellow">Warning</Status> {inConsoleTerms(warning)}
    </Text>
  ));
}

export function MissingEdges({ edges }: { edges?: string[] | null }) {
  return edges?.length ? <Warning>This view is incomplete: no response from {edges.join(", ")}.</Warning> : null;
}
