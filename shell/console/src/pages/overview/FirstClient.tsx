import { Anchor, Paper, Stack } from "@mantine/core";
import { useQuery } from "@tanstack/react-query";
import { api, bodyOf, type Schemas } from "../../api/client";
import { href } from "../../app/route";
import { useScope } from "../../app/scope";
import { Heading, Note } from "../../ui/Page";
import { CodeBlock } from "../../ui/values";

function addressFlags(listener?: Schemas["ListenerView"]) {
  const [, host = "HOST", port = "PORT"] = /^\[?(.+?)\]?:(\d+)$/.exec(listener?.addresses[0] ?? "") ?? [];
  return `-h ${host === "0.0.0.0" || host === "::" ? location.hostname : host} -p ${port}`;
}

export function FirstClient() {
  const { tenant, isGlobal } = useScope();
  const listeners = useQuery({
    queryKey: ["listeners"],
    queryFn: () => bodyOf(api.GET("/listeners")),
    enabled: isGlobal,
  });
  const listener = listeners.data?.items.find((item) => item.kind === "mqtt" && (item.tenant ?? tenant) === tenant);
  const anonymous = listener?.allow_anonymous && (listener.tenant ?? "default") === tenant;
  const flags = addressFlags(listener) + (anonymous ? "" : ` -u ${tenant}:USER -P PASSWORD`);
  return (
    <Paper withBorder p="lg">
      <Stack gap="xs">
        <Heading>Connect your first client</Heading>
        <Note>
          {!anonymous && (
            <>
              <Anchor inherit underline="always" href={href("users", { tenant })}>
                Create a user
              </Anchor>{" "}
              and replace the words in capitals.{" "}
            </>
          )}
          Subscribe in one terminal, then publish from another.
        </Note>
        <CodeBlock>{`mast sub ${flags} -t 'hello/#'`}</CodeBlock>
        <CodeBlock>{`mast pub ${flags} -t hello/world -m hi`}</CodeBlock>
      </Stack>
    </Paper>
  );
}
