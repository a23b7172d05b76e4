import { Anchor } from "@mantine/core";
import { href } from "../../app/route";
import { useScope } from "../../app/scope";
import { Literal } from "../../ui/values";

/** Links to the recent messages of a topic or filter. With `label`, it shows that instead of the topic. */
export function TopicLink({ topic, label, tenant }: { topic: string; label?: string; tenant?: string }) {
  const scope = useScope();
  const target = href("topics", { tenant: tenant ?? scope.tenant, topic });
  return label ? (
    <Anchor size="sm" fw={500} px={8} href={target} aria-label={`${label} of ${topic}`}>
      {label}
    </Anchor>
  ) : (
    <Anchor inherit href={target}>
      <Literal>{topic}</Literal>
    </Anchor>
  );
}
