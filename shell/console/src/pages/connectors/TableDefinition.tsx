import { Group, Stack } from "@mantine/core";
import type { ReactNode } from "react";
import { CopyButton } from "../../ui/CopyButton";
import { Note } from "../../ui/Page";
import { CodeBlock } from "../../ui/values";

/** A CREATE TABLE statement. The children introduce it. */
export function TableDefinition({ ddl, children }: { ddl: string; children: ReactNode }): ReactNode {
  return (
    <Stack gap="xs">
      <Group wrap="nowrap">
        <Note>{children}</Note>
        <CopyButton value={ddl} variant="default" size="xs" flex="none" />
      </Group>
      <CodeBlock>{ddl}</CodeBlock>
    </Stack>
  );
}
