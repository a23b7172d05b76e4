// A plan's streams and groups.
import { Group } from "@mantine/core";
import { DataTable } from "../../ui/DataTable";
import { ConfirmButton, DialogButton, RowButton } from "../../ui/dialog";
import { formatCount } from "../../ui/format";
import { Detail, Literal } from "../../ui/values";
import { GroupForm } from "../groups/GroupForm";
import { describeOrder } from "../groups/order";
import { nameInUse, settingOf, type Declaration, type SaveInPlan } from "../streams/declaration";
import { StreamForm } from "../streams/StreamForm";
import { changePlan, type Plan } from "./plan";

type Kind = "streams" | "groups";

const declarationsOf = (plan: Plan, kind: Kind): Declaration[] =>
  Object.entries(plan[kind]).map(([name, settings]) => ({ name, settings, revision: plan.revision }));

/** Saves `former`, or without it a new stream or group. */
function saver(plan: Plan, kind: Kind, former?: Declaration): SaveInPlan {
  return async (name, settings) => {
    if (!former && Object.hasOwn(plan[kind], name)) throw nameInUse();
    // PATCH keeps an omitted setting; null restores its default.
    const entries = Object.entries(settings).map(([key, value]) => [key, value ?? null]);
    return changePlan(plan, { [kind]: { [name]: Object.fromEntries(entries) } });
  };
}

const RemoveButton = ({ plan, kind, name }: { plan: Plan; kind: Kind; name: string }) => (
  <ConfirmButton verb="Remove" subject={name} submit={() => changePlan(plan, { [kind]: { [name]: null } })}>
    The plan's tenants keep it as their own, with its messages. New tenants do not get it.
  </ConfirmButton>
);

const NAME_AND_FILTER = {
  Name: ({ name }: Declaration) => <Literal>{name}</Literal>,
  "Topic filter": (declaration: Declaration) => <Literal>{settingOf(declaration, "filter")}</Literal>,
};

export const PlanStreams = ({ plan }: { plan: Plan }) => (
  <>
    <Group>
      <DialogButton label="New stream">
        <StreamForm saveInPlan={saver(plan, "streams")} />
      </DialogButton>
    </Group>
    <DataTable
      label="Streams"
      empty="This plan has no streams."
      items={declarationsOf(plan, "streams")}
      rowKey={(stream) => stream.name}
      columns={{
        ...NAME_AND_FILTER,
        "Maximum size": (stream) => settingOf(stream, "max_size"),
        "Kept for": (stream) => (
          <>
            {settingOf(stream, "keep")}
            {stream.settings.keep_qos0 === false && <Detail>without QoS 0</Detail>}
          </>
        ),
      }}
      actions={(stream) => (
        <>
          <RowButton label="Edit">
            <StreamForm stream={stream} saveInPlan={saver(plan, "streams", stream)} />
          </RowButton>
          <RemoveButton plan={plan} kind="streams" name={stream.name} />
        </>
      )}
    />
  </>
);

export const PlanGroups = ({ plan }: { plan: Plan }) => (
  <>
    <Group>
      <DialogButton label="New group">
        <GroupForm saveInPlan={saver(plan, "groups")} />
      </DialogButton>
    </Group>
    <DataTable
      label="Groups"
      empty="This plan has no groups."
      items={declarationsOf(plan, "groups")}
      rowKey={(group) => group.name}
      columns={{
        ...NAME_AND_FILTER,
        Order: (group) => describeOrder(group),
        "Maximum backlog": (group) =>
          `${formatCount(Number(group.settings.max_messages))} or ${settingOf(group, "max_size")}`,
      }}
      actions={(group) => (
        <>
          <RowButton label="Edit">
            <GroupForm group={group} saveInPlan={saver(plan, "groups", group)} />
          </RowButton>
          <RemoveButton plan={plan} kind="groups" name={group.name} />
        </>
      )}
    />
  </>
);
