import { api } from "../../api/client";
import { useScope } from "../../app/scope";
import { DialogButton } from "../../ui/dialog";
import { Page } from "../../ui/Page";
import { PagedTable } from "../../ui/PagedTable";
import { Literal, Status, Time } from "../../ui/values";
import { EraseForm } from "./EraseForm";

export function Erasures() {
  const { tenant } = useScope();
  return (
    <Page
      title="Erasures"
      summary={`Erased devices and topics of tenant ${tenant}. Their data is unreadable at once and leaves the disk later.`}
      actions={
        <DialogButton label="New erasure">
          <EraseForm tenant={tenant} />
        </DialogButton>
      }
    >
      <PagedTable
        label="Erasures"
        empty="No erasures."
        inputs={[tenant]}
        load={(query) => api.GET("/tenants/{tenant}/erasures", { params: { path: { tenant }, query } })}
        rowKey={({ id }) => id}
        columns={{
          Requested: ({ requested }) => <Time ms={requested} />,
          "Client ID": ({ client }) => <Literal>{client}</Literal>,
          "Topic filter": ({ filter }) => <Literal>{filter}</Literal>,
          State: ({ finished }) => (
            <Status color={finished ? "green" : "yellow"}>{finished ? "Finished" : "Removing from disk"}</Status>
          ),
          "Left the disk": ({ finished }) => <Time ms={finished} absent="Not yet" />,
        }}
      />
    </Page>
  );
}
