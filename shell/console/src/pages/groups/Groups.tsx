import { useRoute } from "../../app/route";
import { DialogButton } from "../../ui/dialog";
import { Page } from "../../ui/Page";
import { RefreshButton } from "../../ui/RefreshButton";
import { GroupDetail } from "./GroupDetail";
import { GroupForm } from "./GroupForm";
import { GroupTable } from "./GroupTable";

export function Groups() {
  const { params } = useRoute();
  const name = params.get("group");
  if (name) return <GroupDetail name={name} filter={params.get("filter") ?? undefined} />;
  return (
    <Page
      title="Groups"
      summary="Shared subscriptions. A declared group collects messages even without members."
      actions={
        <>
          <RefreshButton />
          <DialogButton label="New group">
            <GroupForm />
          </DialogButton>
        </>
      }
    >
      <GroupTable />
    </Page>
  );
}
