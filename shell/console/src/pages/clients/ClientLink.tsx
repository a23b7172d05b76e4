import { Anchor } from "@mantine/core";
import { href } from "../../app/route";
import { useScope } from "../../app/scope";
import { Literal } from "../../ui/values";
import { groupOf, isInternal } from "./internal";

/** Links to a session's page. `tenant` defaults to the one on screen. */
export function ClientLink({ client, tenant }: { client: string; tenant?: string }) {
  const scope = useScope();
  if (!client) return <Literal />;
  const group = groupOf(client);
  const params = { tenant: tenant ?? scope.tenant };
  const page = isInternal(client) ? "connectors" : "clients";
  return (
    <Anchor inherit href={group ? href("groups", { ...params, group }) : href(page, { ...params, client })}>
      <Literal>{client}</Literal>
    </Anchor>
  );
}
