import { keepPreviousData, useQuery } from "@tanstack/react-query";
import { ON_DEMAND } from "../../api/cache";
import { api, bodyOf, type Schemas } from "../../api/client";
import { ErrorAlert, MissingEdges } from "../../ui/alerts";
import { DataTable } from "../../ui/DataTable";
import { Heading, Loading, Note } from "../../ui/Page";
import { ConnectionState, Time } from "../../ui/values";
import { ClientLink } from "./ClientLink";
import { DeviceActions } from "./DeviceActions";
import { EventBadge, EventDetail } from "./events";
import { isInternal } from "./internal";

const LIST_LIMIT = 50;
const MAX_LIMIT = 250;

interface Props {
  search?: string;
  /** Undefined for all tenants. */
  tenant?: string;
  /** For use below the list of sessions: leaves out connected devices, and shows nothing if no others match. */
  offlineOnly?: boolean;
}

/** Searches sessions and recently seen client IDs, so it also finds ended clean sessions and refused logins. */
export function DeviceTable({ search, tenant, offlineOnly }: Props) {
  // Internal sessions count against the limit, and are removed below.
  const query = { search, tenant, limit: MAX_LIMIT };
  const { data, error } = useQuery({
    ...ON_DEMAND,
    gcTime: 0,
    queryKey: ["devices", query],
    queryFn: () => bodyOf(api.GET("/devices", { params: { query } })),
    placeholderData: keepPreviousData,
  });
  if (!data) return error ? <ErrorAlert error={error} /> : <Loading />;
  const devices = data.items.filter((device) => !isInternal(device.client) && !(offlineOnly && device.connected));
  const limit = offlineOnly ? MAX_LIMIT : LIST_LIMIT;
  return (
    <>
      <ErrorAlert error={error} />
      <MissingEdges edges={data.missing} />
      {offlineOnly && devices.length > 0 && <Heading>Offline and refused devices</Heading>}
      {(!offlineOnly || devices.length > 0) && (
        <DataTable<Schemas["FoundDevice"]>
          label="Devices"
          empty="No devices found. The Why page lists logins that were refused before their tenant was known."
          items={devices.slice(0, limit)}
          rowKey={(device) => `${device.tenant}/${device.client}`}
          columns={{
            "Client ID": (device) => <ClientLink client={device.client} tenant={device.tenant} />,
            ...(!tenant && { Tenant: (device) => device.tenant }),
            State: ({ connected, last_event }) =>
              !connected && last_event?.event === "refused" ? (
                <EventBadge event={last_event} />
              ) : (
                <ConnectionState connected={connected} />
              ),
            "Last event": ({ last_event, tenant }) =>
              last_event ? <EventDetail event={last_event} tenant={tenant} /> : "–",
            Time: (device) => <Time ms={device.last_event?.at} />,
          }}
          actions={(device) => <DeviceActions tenant={device.tenant} client={device.client} />}
        />
      )}
      {(data.more || devices.length > limit) && <Note>More devices match. Narrow the search to see the others.</Note>}
    </>
  );
}
