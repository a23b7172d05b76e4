import { Button, Group, Paper, UnstyledButton } from "@mantine/core";
import { ChevronDown, ChevronRight, Dot } from "lucide-react";
import { replaceParams, useRoute } from "../../app/route";
import { ErrorAlert, MissingEdges } from "../../ui/alerts";
import { Empty } from "../../ui/DataTable";
import { formatCount } from "../../ui/format";
import { Loading } from "../../ui/Page";
import { Literal, Status } from "../../ui/values";
import { MessageActions } from "./MessageActions";
import { RetainedValue } from "./RetainedValue";
import { useTopicLevel, type TopicNode } from "./topicLevel";
import { TopicLink } from "./TopicLink";

function Branch({ topic, retainedBytes, descendants, published, recentMessages }: TopicNode) {
  const openTopics = useRoute().params.getAll("open");
  const open = openTopics.includes(topic);
  const toggle = () =>
    replaceParams({ open: open ? openTopics.filter((other) => other !== topic) : [...openTopics, topic] });
  const level = topic.slice(topic.lastIndexOf("/") + 1);
  const name = level ? <Literal>{level}</Literal> : <i>empty level</i>;
  return (
    <li>
      <div className="tree-row">
        {descendants > 0 ? (
          <UnstyledButton className="tree-label" aria-expanded={open} onClick={toggle}>
            {open ? <ChevronDown size={16} /> : <ChevronRight size={16} />}
            {name}
            <Status color="gray">{formatCount(descendants)}</Status>
          </UnstyledButton>
        ) : (
          <span className="tree-label">
            <Dot size={16} />
            {name}
          </span>
        )}
        <Group gap={4} ml="auto" role="group" aria-label={topic}>
          {retainedBytes !== undefined && (
            <>
              <RetainedValue topic={topic} size={retainedBytes} />
              <MessageActions topic={topic} size={retainedBytes} />
            </>
          )}
          {(published || retainedBytes !== undefined) && !topic.startsWith("$SYS") && (
            <TopicLink topic={topic} label="History" />
          )}
          <span className="tree-rate">{recentMessages ? `${formatCount(recentMessages)}/min` : ""}</span>
        </Group>
      </div>
      {open && descendants > 0 && <TopicTree prefix={`${topic}/`} />}
    </li>
  );
}

/** One level of the tree. Each branch loads when it is opened. */
export function TopicTree({ prefix }: { prefix?: string }) {
  const { nodes, error, missing, loadMore } = useTopicLevel(prefix);
  if (!nodes) return error ? <ErrorAlert error={error} /> : <Loading />;
  if (nodes.length === 0 && !error) return <Empty>No retained or recently used topics.</Empty>;
  const level = (
    <>
      <ul className="tree">
        {nodes.map((node) => (
          <Branch key={node.topic} {...node} />
        ))}
        {loadMore && (
          <li>
            <Button variant="subtle" size="compact-sm" onClick={loadMore}>
              Show more
            </Button>
          </li>
        )}
      </ul>
      <ErrorAlert error={error} />
      {!prefix && <MissingEdges edges={missing} />}
    </>
  );
  return prefix ? (
    level
  ) : (
    <Paper withBorder p="xs">
      {level}
    </Paper>
  );
}
