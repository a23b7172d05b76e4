import { Group, Paper, Switch } from "@mantine/core";
import { useMutation, useQuery } from "@tanstack/react-query";
import { cache } from "../api/cache";
import { api, bodyOf } from "../api/client";
import { useHasRole, useScope } from "../app/scope";
import { ErrorAlert } from "../ui/alerts";
import { Loading, Note, Page } from "../ui/Page";
import { PageLink } from "../ui/PageLink";
import { Locked } from "../ui/values";

export function Presence() {
  const { tenant } = useScope();
  const mayChange = useHasRole("admin");
  const params = { path: { tenant } };
  const queryKey = ["presence", tenant];
  const { data, error, isPending } = useQuery({
    queryKey,
    queryFn: () => bodyOf(api.GET("/tenants/{tenant}/presence", { params })),
  });
  const change = useMutation({
    mutationFn: (enabled: boolean) => api.PUT("/tenants/{tenant}/presence", { params, body: { enabled } }),
    onSettled: () => cache.invalidateQueries({ queryKey }),
  });
  return (
    <Page title="Presence" summary={`Lets applications of tenant ${tenant} see which clients are online.`}>
      <ErrorAlert error={change.error ?? error} />
      {isPending && <Loading />}
      {data && (
        <Paper withBorder p="md">
          <Group justify="space-between">
            <Switch
              label="Publish presence messages"
              description="The broker updates a retained message at $presence/CLIENT_ID when a client connects or disconnects."
              checked={change.isPending ? change.variables : data.enabled}
              disabled={!mayChange || data.owner === "file"}
              onChange={(event) => change.isPending || change.mutate(event.target.checked)}
            />
            {data.owner === "file" && <Locked />}
          </Group>
        </Paper>
      )}
      {data?.enabled && (
        <Note>
          <PageLink page="topics" params={{ tenant, topic: "$presence/#", tab: "Retained messages" }}>
            See the presence messages
          </PageLink>
        </Note>
      )}
    </Page>
  );
}
