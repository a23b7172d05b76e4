import { api } from "../../api/client";
import { useScope } from "../../app/scope";
import { formatCount } from "../../ui/format";
import { PagedTable } from "../../ui/PagedTable";
import { Literal, Time } from "../../ui/values";
import { ClientLink } from "../clients/ClientLink";

export function Denials() {
  const { tenant } = useScope();
  return (
    <PagedTable
      label="Denied operations"
      empty="No operation was denied since startup."
      inputs={[tenant]}
      load={(query) => api.GET("/tenants/{tenant}/denied", { params: { path: { tenant }, query } })}
      columns={{
        "Client ID": (denial) => <ClientLink client={denial.client} />,
        Action: (denial) => denial.action,
        Topic: (denial) => <Literal>{denial.topic}</Literal>,
        Reason: (denial) => denial.why,
        Count: (denial) => formatCount(denial.count),
        Last: (denial) => <Time ms={denial.last} />,
      }}
    />
  );
}
