import { useQuery } from "@tanstack/react-query";
import type { ReactNode } from "react";
import { api, bodyOf, ifMatch } from "../../api/client";
import { useIsLockedOut, useScope } from "../../app/scope";
import { ErrorAlert, RowWarnings } from "../../ui/alerts";
import { DataTable } from "../../ui/DataTable";
import { ConfirmButton, RowButton } from "../../ui/dialog";
import { Loading, Note, Page } from "../../ui/Page";
import { Literal, Locked, Status, Time } from "../../ui/values";
import { HostClaims } from "./HostClaims";
import { PartForm } from "./PartForm";
import { PARTS, type Part, type View } from "./parts";

interface Row {
  part: Part;
  view?: View;
}

const STATES: Record<string, ReactNode> = {
  active: <Status color="green">Active</Status>,
  pending: <Status color="yellow">Awaiting approval</Status>,
  invalid: <Status color="red">Invalid</Status>,
};

function Summary({ part, view }: Row) {
  if (!view) return <Note>{part.purpose}</Note>;
  const { name, issuer, url, crl } = view.settings;
  const subject = name ?? issuer ?? url;
  return (
    <div>
      {typeof subject === "string" ? <Literal>{subject}</Literal> : `${crl ? "With" : "Without"} a revocation list`}
      <RowWarnings warnings={view.warnings} />
    </div>
  );
}

function Changes({ part, view }: Row) {
  const params = { path: { tenant: useScope().tenant, name: part.name } };
  return (
    <>
      <RowButton label={view ? "Edit" : "Set up"}>
        <PartForm part={part} view={view} />
      </RowButton>
      {view && (
        <ConfirmButton
          verb="Remove"
          subject={part.label}
          submit={() => api.DELETE("/tenants/{tenant}/identity/{name}", { params, headers: ifMatch(view) })}
        >
          {part.consequence}
        </ConfirmButton>
      )}
    </>
  );
}

export function Identity() {
  const { tenant, isGlobal } = useScope();
  const isLockedOut = useIsLockedOut();
  const { data, error, isPending } = useQuery({
    queryKey: ["identity", tenant],
    queryFn: () => bodyOf(api.GET("/tenants/{tenant}/identity", { params: { path: { tenant } } })),
  });
  return (
    <Page
      title="Identity"
      summary={`Host name, authenticators and authorization of tenant ${tenant}. They apply to this tenant only.`}
    >
      <ErrorAlert error={error} />
      {isPending && <Loading />}
      {data && (
        <DataTable<Row>
          label="Identity"
          empty="No settings."
          items={PARTS.map((part) => ({ part, view: data.items.find((view) => view.name === part.name) }))}
          columns={{
            Setting: ({ part }) => part.label,
            State: ({ view }) => (view ? STATES[view.state] : <Status color="gray">Not set</Status>),
            Details: (row) => (isLockedOut(row.view) ? "–" : <Summary {...row} />),
            "Certificate expires": ({ view }) => <Time ms={view?.expires} />,
          }}
          actions={(row) => (isLockedOut(row.view) ? <Locked by="Managed by the operator" /> : <Changes {...row} />)}
        />
      )}
      {isGlobal && <HostClaims />}
    </Page>
  );
}
