import { Group, Paper } from "@mantine/core";
import { Fragment, type ReactNode } from "react";
import type { Schemas } from "../../api/client";
import { Warning } from "../../ui/alerts";
import { DataTable } from "../../ui/DataTable";
import { Heading, Note } from "../../ui/Page";
import { CodeBlock, Literal, Locked } from "../../ui/values";
import { RULE_COLUMNS } from "./columns";

const LockedHeading = ({ children }: { children: string }) => (
  <Group gap="xs">
    <Heading>{children}</Heading>
    <Locked />
  </Group>
);

export function FileRules({ rules, footer }: { rules: Schemas["RuleSpec"][]; footer: ReactNode }) {
  return (
    <>
      <LockedHeading>Configured rules</LockedHeading>
      <DataTable
        label="Configured rules"
        empty="No configured rules."
        items={rules}
        columns={RULE_COLUMNS}
        footer={footer}
      />
    </>
  );
}

export function AclFiles({ files }: { files: Schemas["AclText"][] }) {
  return (
    <>
      {files.map(({ source, file, text }) => (
        <Fragment key={source}>
          <LockedHeading>{`ACL file (${source})`}</LockedHeading>
          <Note>
            The current text of {file ? <Literal>{file}</Literal> : "the file"}. Edits apply only after a reload.
          </Note>
          {text == null ? (
            <Warning>The file is unreadable or larger than 1 MiB.</Warning>
          ) : (
            <Paper withBorder p={4}>
              <CodeBlock>{text}</CodeBlock>
            </Paper>
          )}
        </Fragment>
      ))}
    </>
  );
}
