import { Group } from "@mantine/core";
import { useQuery } from "@tanstack/react-query";
import { Fragment } from "react";
import { api, bodyOf } from "../../api/client";
import { ErrorAlert, Warning } from "../../ui/alerts";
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

/** The rules and ACL files that the configuration gives a tenant, or with `null` the node. */
export function FileRules({ tenant }: { tenant: string | null }) {
  const { data, error } = useQuery({
    queryKey: ["configured-rules", tenant],
    queryFn: () => bodyOf(api.GET("/configured-rules", { params: { query: { tenant: tenant ?? undefined } } })),
    refetchInterval: false,
  });
  if (!data) return <ErrorAlert error={error} />;
  return (
    <>
      {data.rules.length > 0 && (
        <>
          <LockedHeading>Configured rules</LockedHeading>
          <DataTable label="Configured rules" empty="No configured rules." items={data.rules} columns={RULE_COLUMNS} />
        </>
      )}
      {data.acl_files.map(({ source, file, text }) => (
        <Fragment key={source}>
          <LockedHeading>{`ACL file (${source})`}</LockedHeading>
          <Note>
            {file && <Literal>{file}</Literal>} Edits to the file appear here at once, but apply only after a reload.
          </Note>
          {text == null ? (
            <Warning>The file is unreadable or larger than 1 MiB.</Warning>
          ) : (
            <CodeBlock>{text}</CodeBlock>
          )}
        </Fragment>
      ))}
    </>
  );
}
