import { Anchor } from "@mantine/core";
import { useQuery } from "@tanstack/react-query";
import { api, bodyOf, hasCode, type Schemas } from "../../api/client";
import { href } from "../../app/route";
import { useScope } from "../../app/scope";
import { ErrorAlert, Warning } from "../../ui/alerts";
import { DataTable } from "../../ui/DataTable";
import { DialogButton, FormDialog } from "../../ui/dialog";
import type { FormValues } from "../../ui/form";
import { formatAge, formatCount, formatDuration } from "../../ui/format";
import { Heading, Loading, Note, Page } from "../../ui/Page";
import { printable } from "../../ui/printable";
import { RefreshButton } from "../../ui/RefreshButton";
import { ConnectionState, Facts, Literal, lockOf } from "../../ui/values";
import { ClientLink } from "../clients/ClientLink";
import { PurgeResult, QueueTable } from "../clients/Queue";
import { settingOf, type Declaration } from "../streams/declaration";
import { covers, useStreamFilters } from "../streams/filters";
import { RewindField } from "../streams/RewindField";
import { GroupForm } from "./GroupForm";
import { describeOrder } from "./order";
import { groupTitle, serviceOf } from "./service";

const ROUTE = "/tenants/{tenant}/groups/{name}";

type Group = Schemas["GroupDetails"];

const declarationOf = ({ name, settings, revision }: Group): Declaration | undefined =>
  settings ? { name, settings, revision } : undefined;

function GroupFacts({ group }: { group: Group }) {
  const declared = declarationOf(group);
  const queue = {
    Backlog: group.backlog == null ? "Unknown" : formatCount(group.backlog),
    "In flight": formatCount(group.inflight),
    "Oldest message": group.oldest ? `${formatAge(group.oldest)} old` : "–",
  };
  if (serviceOf(group.name)) {
    return <Facts facts={{ ...queue, "Topic filter": <Literal>{group.filter}</Literal>, Edge: group.node }} />;
  }
  return (
    <Facts
      facts={{
        ...queue,
        Subscription: <span className="literal wide">{printable(`$share/${group.name}/${group.filter}`)}</span>,
        Order: describeOrder(declared),
        Declared: lockOf(group.owner) ?? (declared ? "Yes" : "No"),
        "Maximum backlog":
          declared && `${formatCount(Number(declared.settings.max_messages))} or ${settingOf(declared, "max_size")}`,
        "Acknowledgement timeout": declared && settingOf(declared, "ack_timeout"),
        Edge: group.node,
      }}
    />
  );
}

function Actions({ group }: { group: Group }) {
  const { name, filter } = group;
  const path = { tenant: useScope().tenant, name };
  const declared = declarationOf(group);
  const lacksStream = useStreamFilters()?.every((stream) => !covers(stream, filter));
  async function purge() {
    const result = await bodyOf(api.DELETE(`${ROUTE}/queue`, { params: { path, query: { filter } } }));
    return <PurgeResult title="Backlog purged" result={result} />;
  }
  const rewind = (form: FormValues) =>
    api.POST(`${ROUTE}/rewind`, { params: { path, query: { to: form.text("to").trim() } } });
  return (
    <>
      {!lockOf(group.owner) && !serviceOf(name) && (
        <DialogButton label={declared ? "Edit" : "Declare"} variant="default">
          <GroupForm group={declared} name={name} filter={filter} />
        </DialogButton>
      )}
      {declared && (
        <DialogButton
          label="Rewind"
          unavailable={lacksStream && "No stream keeps all topics of this group."}
          variant="default"
          needs="operator"
        >
          <FormDialog title={`Rewind ${name}`} verb="Rewind" submit={rewind}>
            The group receives its messages since this time again. A stream must hold them.
            <RewindField />
          </FormDialog>
        </DialogButton>
      )}
      <DialogButton label="Purge" color="red" variant="light" needs="operator">
        <FormDialog danger title={`Purge the backlog of ${groupTitle(name)}?`} verb="Purge" submit={purge}>
          Messages that no member has received are dropped. Messages in flight stay.
        </FormDialog>
      </DialogButton>
    </>
  );
}

const Members = ({ members }: Pick<Group, "members">) => (
  <DataTable
    label="Members"
    empty="This group has no members."
    items={members}
    rowKey={(member) => member.id}
    columns={{
      "Client ID": ({ client, id }) => (client ? <ClientLink client={client} /> : <Literal>{id}</Literal>),
      State: ({ connected }) => <ConnectionState connected={connected} />,
      "In flight": ({ inflight }) => formatCount(inflight),
      Waiting: ({ waiting }) => formatCount(waiting),
      Lag: ({ lag_ms }) => (lag_ms == null ? "–" : formatDuration(lag_ms)),
      Acknowledged: ({ acknowledged }) => formatCount(acknowledged),
    }}
  />
);

/** Without `filter`, shows the declared group of this name. */
export function GroupDetail({ name, filter }: { name: string; filter?: string }) {
  const { tenant, isGlobal } = useScope();
  const params = { path: { tenant, name }, query: { filter } };
  const { data, error, isFetched } = useQuery({
    queryKey: ["group", params],
    queryFn: () => bodyOf(api.GET(ROUTE, { params })),
  });
  const isGone = hasCode(error, "missing");
  const group = isGone ? undefined : data;
  return (
    <Page
      title={groupTitle(name)}
      summary={
        <Anchor inherit href={href("groups", { tenant })}>
          ← All groups
        </Anchor>
      }
      actions={
        <>
          <RefreshButton />
          {group && (isGlobal || !serviceOf(name)) && <Actions group={group} />}
        </>
      }
    >
      {isGone ? <Warning>This group does not exist.</Warning> : <ErrorAlert error={error} />}
      {!isFetched && <Loading />}
      {group && (
        <>
          <GroupFacts group={group} />
          <Heading>Members</Heading>
          <Members members={group.members} />
          {group.members.length > 0 && (
            <Note>
              Waiting messages have an order key that the member holds. Lag is the age of its oldest unacknowledged
              message.
            </Note>
          )}
          <Heading>Oldest messages</Heading>
          <QueueTable inputs={[params]} load={() => api.GET(`${ROUTE}/queue`, { params })} />
        </>
      )}
    </Page>
  );
}
