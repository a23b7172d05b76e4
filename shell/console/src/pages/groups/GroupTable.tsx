import { api, bodyOf, ifMatch, type Schemas } from "../../api/client";
import { loadPage, type PageLoader } from "../../api/paging";
import { useScope } from "../../app/scope";
import { ConfirmButton, RowButton } from "../../ui/dialog";
import { formatCount } from "../../ui/format";
import { PagedTable } from "../../ui/PagedTable";
import { Detail, Literal, Locked, lockOf, Status } from "../../ui/values";
import { settingOf } from "../streams/declaration";
import { GroupForm } from "./GroupForm";
import { GroupLink } from "./GroupLink";
import { describeOrder } from "./order";
import { groupTitle, serviceOf } from "./service";

type Declared = Schemas["DeclarationView"];
type Row = Schemas["Ranked_GroupView"]["items"][number] & { declared?: Declared };

/** Lists the running groups, each with its declaration if it has one. */
function listGroups(tenant: string): PageLoader<Row> {
  const path = { tenant };
  return async (query) => {
    const [page, { items: declarations }] = await Promise.all([
      bodyOf(api.GET("/tenants/{tenant}/groups", { params: { path, query } })),
      loadPage((query) => api.GET("/tenants/{tenant}/declared-groups", { params: { path, query } }), Infinity),
    ]);
    const items: Row[] = page.items.map((group) => ({
      ...group,
      declared: declarations.find((own) => own.name === group.name && settingOf(own, "filter") === group.filter),
    }));
    // A declared group does not run while it changes its leader. Only a complete list shows that it is absent.
    const isComplete = !query.after && !page.next;
    for (const declared of isComplete ? declarations : []) {
      if (items.some((row) => row.declared === declared)) continue;
      const filter = settingOf(declared, "filter");
      items.push({ name: declared.name, filter, members: 0, connected: 0, inflight: 0, declared });
    }
    return { data: { ...page, items, total: isComplete ? items.length : page.total } };
  };
}

function Changes({ group }: { group: Declared }) {
  const params = { path: { tenant: useScope().tenant, name: group.name } };
  return (
    <>
      <RowButton label="Edit">
        <GroupForm group={group} />
      </RowButton>
      <ConfirmButton
        verb="Delete"
        subject={group.name}
        submit={() => api.DELETE("/tenants/{tenant}/groups/{name}", { params, headers: ifMatch(group) })}
      >
        Remaining members continue as an undeclared group. Without members, the backlog is permanently dropped.
      </ConfirmButton>
    </>
  );
}

export function GroupTable() {
  const { tenant } = useScope();
  return (
    <PagedTable
      onDemand
      label="Groups"
      empty="No groups. Declare one, or subscribe a client to $share/NAME/FILTER."
      inputs={[tenant]}
      load={listGroups(tenant)}
      rowKey={({ name, filter }) => `${name}/${filter}`}
      columns={{
        Group: ({ name, filter, declared }) => (
          <>
            <GroupLink name={name} filter={filter}>
              {groupTitle(name)}
            </GroupLink>
            {!serviceOf(name) && <Detail>{declared ? "Declared" : "Undeclared"}</Detail>}
          </>
        ),
        "Topic filter": ({ filter }) => <Literal>{filter}</Literal>,
        Order: ({ name, declared }) => (serviceOf(name) ? "Set by the service" : describeOrder(declared)),
        "Connected members": ({ connected, members }) => (
          <Status color={connected ? "green" : "yellow"}>
            {formatCount(connected)} of {formatCount(members)}
          </Status>
        ),
        "In flight": ({ inflight }) => formatCount(inflight),
        Backlog: ({ lag }) => (lag == null ? "Unknown" : formatCount(lag)),
      }}
      actions={({ name, declared }) =>
        serviceOf(name) ? (
          <Locked by="Managed by the operator" />
        ) : (
          declared && (lockOf(declared.owner) ?? <Changes group={declared} />)
        )
      }
    />
  );
}
