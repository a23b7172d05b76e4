import { Group } from "@mantine/core";
import { useQuery } from "@tanstack/react-query";
import { ON_DEMAND } from "../../api/cache";
import { api, bodyOf, type Schemas } from "../../api/client";
import { useScope } from "../../app/scope";
import { ErrorAlert, MissingEdges, Warning } from "../../ui/alerts";
import { DataTable } from "../../ui/DataTable";
import { ConfirmButton, RowButton } from "../../ui/dialog";
import { formatCount } from "../../ui/format";
import { Heading, Loading, Note } from "../../ui/Page";
import { RefreshButton } from "../../ui/RefreshButton";
import { Literal, Status, Time } from "../../ui/values";
import { ClientLink } from "../clients/ClientLink";
import { RotationForm } from "./RotationForm";

type Listing = Schemas["Rotations"] & { missing?: string[] | null };

function RotationTable({ listing, locked }: { listing: Listing; locked?: boolean }) {
  const { tenant } = useScope();
  const isPartial = listing.incomplete || Boolean(listing.missing?.length);
  const countOld = (user: string) => listing.clients.filter((client) => client.user === user && client.uses_old).length;
  const describeOld = (user: string) => formatCount(countOld(user)) + (isPartial ? " or more" : "");
  return (
    <DataTable
      label="Rotations"
      empty="No rotation is in progress. An admin starts one with Rotate in a user's row."
      items={listing.rotations}
      rowKey={({ user }) => user}
      columns={{
        User: ({ user }) => <Literal>{user}</Literal>,
        Started: ({ started }) => <Time ms={started} />,
        Deadline: ({ until }) => <Time ms={until} />,
        "Clients to switch": ({ user }) => describeOld(user),
      }}
      actions={({ user }) => (
        <>
          <RowButton label="Change deadline" unavailable={locked && "A password file holds the users of this tenant."}>
            <RotationForm user={user} inProgress />
          </RowButton>
          <ConfirmButton
            verb="Finish"
            subject={`the rotation for ${user}`}
            submit={() => api.DELETE("/tenants/{tenant}/users/{user}/rotation", { params: { path: { tenant, user } } })}
          >
            The old password stops working now, and its clients are disconnected.
            {(isPartial || countOld(user) > 0) && (
              <Warning>Clients that still use it: {describeOld(user)}. Their next login will be refused.</Warning>
            )}
          </ConfirmButton>
        </>
      )}
    />
  );
}

export function useRotations(enabled = true) {
  const { tenant } = useScope();
  return useQuery<Listing>({
    queryKey: ["rotations", tenant],
    queryFn: () => bodyOf(api.GET("/tenants/{tenant}/rotations", { params: { path: { tenant } } })),
    ...ON_DEMAND,
    gcTime: 0,
    enabled,
  });
}

export function Rotations({ locked }: { locked?: boolean }) {
  const { data, error, isPending } = useRotations();
  return (
    <>
      <Group justify="space-between">
        <Note>These users can log in with their old or their new password until the deadline.</Note>
        <RefreshButton />
      </Group>
      <ErrorAlert error={error} />
      <MissingEdges edges={data?.missing} />
      {isPending && <Loading />}
      {data?.incomplete && (
        <Warning>More clients may use an old password: the list is full, or a node has restarted.</Warning>
      )}
      {data && <RotationTable listing={data} locked={locked} />}
      {data && data.rotations.length > 0 && (
        <>
          <Heading>Their clients</Heading>
          <DataTable
            label="Their clients"
            empty="No sessions, and no logins since the rotation started."
            items={data.clients}
            columns={{
              "Client ID": ({ client }) => <ClientLink client={client} />,
              User: ({ user }) => <Literal>{user}</Literal>,
              Password: ({ uses_old }) => (
                <Status color={uses_old ? "yellow" : "green"}>{uses_old ? "Old" : "New"}</Status>
              ),
              Address: ({ address }) => <Literal>{address}</Literal>,
              "As of": ({ at }) => <Time ms={at} />,
            }}
          />
          <Note>
            A device without a session is listed only once it logs in. A node forgets the logins when it restarts.
          </Note>
        </>
      )}
    </>
  );
}
