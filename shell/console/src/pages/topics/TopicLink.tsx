import { Anchor } from "@mantine/core";
import { href } from "../../app/route";
import { useScope } from "../../app/scope";
import { Literal } from "../../ui/values";

/** Links to the recent messages of a topic or filter. With `label`, it shows that instead of the topic. */
export function TopicLink({ topic, label }: { topic: string; label?: string }) {
  const target = href("topics", { tenant: useScope().tenant, topic });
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
