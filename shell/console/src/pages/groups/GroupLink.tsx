import { Anchor } from "@mantine/core";
import { href } from "../../app/route";
import { useScope } from "../../app/scope";
import { Literal } from "../../ui/values";

/** Groups with the same name and different filters are different groups. */
export function GroupLink({ name, filter, children = name }: { name: string; filter: string; children?: string }) {
  const { tenant } = useScope();
  return (
    <Anchor inherit href={href("groups", { tenant, group: name, filter })}>
      <Literal>{children}</Literal>
    </Anchor>
  );
}

/** A subscription's filter, which links to its group if it is shared. */
export function SubscriptionFilter({ filter }: { filter: string }) {
  const [, name, shared] = /^\$share\/([^/]+)\/(.+)$/s.exec(filter) ?? [];
  if (!name || !shared) return <Literal>{filter}</Literal>;
  return (
    <GroupLink name={name} filter={shared}>
      {filter}
    </GroupLink>
  );
}
