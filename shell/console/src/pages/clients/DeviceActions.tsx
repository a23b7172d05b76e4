import { RowButton } from "../../ui/dialog";
import { EraseForm } from "../erasures/EraseForm";
import { RevokeForm } from "./RevokeForm";

export const DeviceActions = ({ tenant, client }: { tenant: string; client: string }) => (
  <>
    <RowButton label="Revoke" needs="operator" color="red">
      <RevokeForm tenant={tenant} client={client} />
    </RowButton>
    <RowButton label="Erase" color="red">
      <EraseForm tenant={tenant} client={client} />
    </RowButton>
  </>
);
