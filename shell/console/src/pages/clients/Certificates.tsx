import { useQuery } from "@tanstack/react-query";
import { ON_DEMAND } from "../../api/cache";
import { api, bodyOf } from "../../api/client";
import { useRoute } from "../../app/route";
import { describeTenants, useTenantFilter } from "../../app/scope";
import { ErrorAlert, MissingEdges } from "../../ui/alerts";
import { DataTable } from "../../ui/DataTable";
import { formatDuration } from "../../ui/format";
import { Loading, Note, Page } from "../../ui/Page";
import { RefreshButton } from "../../ui/RefreshButton";
import { chosen, UrlChoice, type Menu } from "../../ui/UrlChoice";
import { Literal, Status, Time } from "../../ui/values";
import { ClientLink } from "./ClientLink";

const DAY_SECONDS = 86_400;
const MAX_LIMIT = 250;
const PERIODS: Menu = {
  label: "Expiry",
  param: "days",
  options: [
    { value: "30", label: "Within 30 days" },
    { value: "90", label: "Within 90 days" },
    { value: "365", label: "Within a year" },
  ],
};

function describeExpiry(ms: number) {
  const left = ms - Date.now();
  return left > 0 ? <Status color="yellow">{formatDuration(left)} left</Status> : <Status color="red">Expired</Status>;
}

export function Certificates() {
  const tenant = useTenantFilter();
  const { params } = useRoute();
  const query = { tenant, within: Number(chosen(PERIODS, params).value) * DAY_SECONDS, limit: MAX_LIMIT };
  const { data, error, isPending } = useQuery({
    ...ON_DEMAND,
    queryKey: ["client-certificates", query],
    queryFn: () => bodyOf(api.GET("/client-certificates", { params: { query } })),
  });
  return (
    <Page
      title="Certificates"
      summary={`Client certificates of ${describeTenants(tenant)} that have expired or expire soon.`}
      actions={
        <>
          <UrlChoice menu={PERIODS} params={params} />
          <RefreshButton />
        </>
      }
    >
      <ErrorAlert error={error} />
      <MissingEdges edges={data?.missing} />
      {isPending && <Loading />}
      {data && (
        <DataTable<(typeof data.items)[number]>
          label="Certificates"
          empty="No known client certificate expires in this period."
          items={data.items}
          columns={{
            "Client ID": (row) => <ClientLink client={row.client} tenant={row.tenant} />,
            ...(!tenant && { Tenant: (row) => row.tenant }),
            Subject: (row) => <Literal>{row.subject}</Literal>,
            Expires: (row) => <Time ms={row.expires} />,
            State: (row) => describeExpiry(row.expires),
          }}
        />
      )}
      {data?.more && <Note>Only the {data.limit} that expire first are shown.</Note>}
      <Note>The broker knows a certificate only after a client has logged in with it.</Note>
    </Page>
  );
}
