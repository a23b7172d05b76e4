import { Group } from "@mantine/core";
import { replaceParams, useRoute } from "../../app/route";
import { SearchField } from "../../ui/fields";
import { Page } from "../../ui/Page";
import { RefreshButton } from "../../ui/RefreshButton";
import { DeviceTable } from "./DeviceTable";

export function AllClients() {
  const search = useRoute().params.get("search") ?? undefined;
  return (
    <Page
      title="Clients"
      summary="Sessions and recently seen devices of all tenants. Select a tenant to filter, sort and export."
      actions={<RefreshButton />}
    >
      <Group>
        <SearchField label="Client ID or user" initial={search} onSearch={(text) => replaceParams({ search: text })} />
      </Group>
      <DeviceTable search={search} />
    </Page>
  );
}
