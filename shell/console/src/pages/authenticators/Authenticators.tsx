import { api, ifMatch, type Schemas } from "../../api/client";
import { ConfirmButton, RowButton } from "../../ui/dialog";
import { Heading, Page } from "../../ui/Page";
import { PagedTable } from "../../ui/PagedTable";
import { Literal, Locked, Status } from "../../ui/values";
import { ChainForm } from "../listeners/forms";
import { AuthenticatorForm } from "./AuthenticatorForm";

const PURPOSES: Record<string, string> = {
  certificate: "TLS client certificates",
  jwt: "JSON web tokens sent as the password",
  password: "Stored users and password files",
  http: "Logins, by a request to your server",
};

function Actions({ authenticator }: { authenticator: Schemas["AuthenticatorView"] }) {
  const { name, owner } = authenticator;
  if (owner === "file") return <Locked />;
  if (name !== "jwt" && name !== "http") return null;
  return (
    <>
      <RowButton label="Configure">
        <AuthenticatorForm authenticator={authenticator} />
      </RowButton>
      {owner === "store" && (
        <ConfirmButton
          verb="Remove"
          subject={`the ${name} settings`}
          submit={() =>
            api.DELETE("/authenticators/{name}", { params: { path: { name } }, headers: ifMatch(authenticator) })
          }
        >
          Clients can no longer log in through this authenticator.
        </ConfirmButton>
      )}
    </>
  );
}

export function Authenticators() {
  return (
    <Page
      title="Authenticators"
      summary="How clients prove their identity. Each listener tries its authenticators in order."
    >
      <PagedTable
        label="Authenticators"
        empty="No authenticators."
        load={() => api.GET("/authenticators")}
        columns={{
          Name: ({ name }) => <Literal>{name}</Literal>,
          State: ({ on }) => <Status color={on ? "green" : "gray"}>{on ? "On" : "Off"}</Status>,
          Verifies: ({ name }) => PURPOSES[name],
          Listeners: ({ listeners }) => <Literal>{listeners.join(", ")}</Literal>,
        }}
        actions={(authenticator) => <Actions authenticator={authenticator} />}
      />
      <Heading>Order by listener</Heading>
      <PagedTable
        label="Listeners"
        empty="No listeners."
        load={(query) => api.GET("/listeners", { params: { query } })}
        rowKey={(listener) => listener.name}
        columns={{
          Listener: ({ name }) => <Literal>{name}</Literal>,
          Order: ({ authenticators }) => authenticators.join(" → ") || "None",
        }}
        actions={(listener) =>
          listener.chain_locked ? (
            <Locked />
          ) : (
            <RowButton label="Reorder">
              <ChainForm listener={listener} />
            </RowButton>
          )
        }
      />
    </Page>
  );
}
