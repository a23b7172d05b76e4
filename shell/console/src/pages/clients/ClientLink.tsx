import { Anchor } from "@mantine/core";
import { href } from "../../app/route";
import { useScope } from "../../app/scope";
import { Literal } from "../../ui/values";

/** Links to a device's page. `tenant` defaults to the one on screen. */
export function ClientLink({ client, tenant }: { client: string; tenant?: string }) {
  const scope = useScope();
  if (!client) return <Literal />;
  return (
    <Anchor inherit href={href("clients", { tenant: tenant ?? scope.tenant, client })}>
      <Literal>{client}</Literal>
    </Anchor>
  );
}
