import { Anchor } from "@mantine/core";
import { href } from "../../app/route";
import { useScope } from "../../app/scope";
import { Literal } from "../../ui/values";

export function ClientLink({ client }: { client: string }) {
  const { tenant } = useScope();
  return (
    <Anchor inherit href={href("clients", { tenant, client })}>
      <Literal>{client}</Literal>
    </Anchor>
  );
}
