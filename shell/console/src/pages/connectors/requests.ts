// A tenant's connector and a shared one differ only in their routes.
import { api, ApiError, bodyOf, fieldError, ifMatch, type Schemas } from "../../api/client";
import type { Connector } from "./types";

const OWN = "/tenants/{tenant}/connectors/{name}";
const SHARED = "/connectors/{name}";

type Settings = Connector["settings"];

export interface ConnectorId {
  /** Null for the definition of a shared connector. */
  tenant: string | null;
  name: string;
}

/** A tenant and the alarms know the shared connector `db` as `@db`. */
export const sharedName = (name: string): string | undefined => (name.startsWith("@") ? name.slice(1) : undefined);

function exists({ tenant, name }: ConnectorId): Promise<boolean> {
  const read = tenant
    ? api.GET(OWN, { params: { path: { tenant, name } } })
    : api.GET(SHARED, { params: { path: { name } } });
  return read.then(
    () => true,
    () => false,
  );
}

export async function createConnector({ tenant, name }: ConnectorId, settings: Settings): Promise<Connector> {
  // Revision 0 keeps the request from replacing a connector.
  const change = { headers: ifMatch({ revision: 0 }), body: { settings } };
  try {
    return await bodyOf<Connector>(
      tenant
        ? api.PUT(OWN, { ...change, params: { path: { tenant, name } } })
        : api.PUT(SHARED, { ...change, params: { path: { name } } }),
    );
  } catch (error) {
    // A name that is taken can fail in several ways, as the broker first checks the request as a replacement.
    const refused = error instanceof ApiError && error.status !== undefined && error.status < 500;
    const taken = refused && (await exists({ tenant, name }));
    throw taken ? fieldError("name", "A connector with this name already exists.") : error;
  }
}

export function changeConnector(tenant: string | null, connector: Connector, settings: Settings): Promise<Connector> {
  const { name } = connector;
  const change = { headers: ifMatch(connector), body: { settings } };
  return bodyOf<Connector>(
    tenant
      ? api.PATCH(OWN, { ...change, params: { path: { tenant, name } } })
      : api.PATCH(SHARED, { ...change, params: { path: { name } } }),
  );
}

export function deleteConnector(tenant: string | null, connector: Connector) {
  const { name } = connector;
  const headers = ifMatch(connector);
  return tenant
    ? api.DELETE(OWN, { headers, params: { path: { tenant, name } } })
    : api.DELETE(SHARED, { headers, params: { path: { name } } });
}

export const testConnector = ({ tenant, name }: ConnectorId) =>
  bodyOf(
    tenant
      ? api.POST(`${OWN}/test`, { params: { path: { tenant, name } } })
      : api.POST(`${SHARED}/test`, { params: { path: { name } } }),
  );

export const previewConnector = ({ tenant, name }: ConnectorId, body: Schemas["ConnectorSample"]) =>
  bodyOf(
    tenant
      ? api.POST(`${OWN}/preview`, { body, params: { path: { tenant, name } } })
      : api.POST(`${SHARED}/preview`, { body, params: { path: { name } } }),
  );
