import { Text } from "@mantine/core";
import { api, bodyOf, ifMatch } from "../../api/client";
import { RowWarnings } from "../../ui/alerts";
import { ConfirmButton, DialogButton, FormDialog, RowButton } from "../../ui/dialog";
import { formatCount } from "../../ui/format";
import { Note, Page } from "../../ui/Page";
import { PagedTable } from "../../ui/PagedTable";
import { Literal, Literals, Locked } from "../../ui/values";
import { Secret, ServiceForm, type Service } from "./ServiceForm";

function Actions({ service }: { service: Service }) {
  const { name } = service;
  const target = { params: { path: { name } }, headers: ifMatch(service) };
  const rotate = async () => (
    <Secret title={`New secret of ${name}`} service={await bodyOf(api.POST("/services/{name}/secret", target))} />
  );
  return (
    <>
      <RowButton label="Edit">
        <ServiceForm service={service} />
      </RowButton>
      <RowButton label="Rotate">
        <FormDialog danger title={`Rotate the secret of ${name}?`} verb="Rotate" submit={rotate}>
          The current secret stops working immediately, and the replicas are disconnected. The backlog stays.
        </FormDialog>
      </RowButton>
      <ConfirmButton verb="Delete" subject={name} submit={() => api.DELETE("/services/{name}", target)}>
        Its replicas are disconnected, and its backlog in every tenant is dropped.
      </ConfirmButton>
    </>
  );
}

function tenantsOf({ selected, tenants, plans }: Service) {
  const selector = [...tenants, ...plans.map((plan) => `plan ${plan}`)].join(", ");
  return (
    <>
      {formatCount(selected)}
      <Text size="xs" c="dimmed" maw={200} lineClamp={2} title={selector}>
        {selector}
      </Text>
    </>
  );
}

export function Services() {
  return (
    <Page
      title="Services"
      summary="A service is one MQTT login with which a backend receives from many tenants, and publishes into them."
      actions={
        <DialogButton label="New service">
          <ServiceForm />
        </DialogButton>
      }
    >
      <PagedTable
        label="Services"
        empty="No services."
        load={(query) => api.GET("/services", { params: { query } })}
        rowKey={({ name }) => name}
        columns={{
          Name: ({ name, warnings }) => (
            <>
              <Literal>{name}</Literal>
              <RowWarnings warnings={warnings} />
            </>
          ),
          Tenants: tenantsOf,
          Connections: ({ connections }) => formatCount(connections),
          "Queued topics": ({ topics }) => <Literals values={topics} />,
          "Publishes to": ({ publish }) => <Literals values={publish} />,
          "Also subscribes to": ({ subscribe }) => <Literals values={subscribe} />,
        }}
        actions={(service) => (service.source === "file" ? <Locked /> : <Actions service={service} />)}
      />
      <Note>
        A service logs in as _global:NAME, on a listener with services = true in the configuration file. In a cluster,
        the connections are those of the edge that serves this console.
      </Note>
    </Page>
  );
}
