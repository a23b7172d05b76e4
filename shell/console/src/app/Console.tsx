import { Fragment } from "react";
import type { Schemas } from "../api/client";
import { useSuspendedTenants, useTenantNames } from "../api/tenants";
import { FirstAccount } from "../pages/accounts/FirstAccount";
import { Profile } from "../pages/accounts/Profile";
import { SuspensionNotice } from "../pages/tenants/suspension";
import { ConsentDialog } from "../ui/ConsentDialog";
import { DialogHost } from "../ui/DialogHost";
import { Loading, Page } from "../ui/Page";
import { Frame } from "./Frame";
import { findPage, MENU, needsTenant } from "./pages";
import { useRoute } from "./route";
import { ScopeContext } from "./scope";

const NotFound = () => <Page title="Page not found" summary="This page does not exist or needs a global login." />;

/** Resolves the caller's scope and the route to a page. */
export function Console({ caller }: { caller: Schemas["Scope"] }) {
  const route = useRoute();
  const { data: names = [], isFetched } = useTenantNames();
  const suspended = useSuspendedTenants();
  if (!isFetched) return <Loading />;

  const isGlobal = !caller.tenant;
  const chosen = caller.tenant ?? route.params.get("tenant");
  const tenant = chosen || (names.includes("default") ? "default" : (names[0] ?? "default"));
  const selectedTenant = chosen || needsTenant(route.page, route.params) ? tenant : "";
  const role = !isGlobal && suspended.has(tenant) ? "viewer" : caller.role;
  const menu = MENU.filter((entry) => isGlobal || !entry.globalOnly);
  const View = route.page === "profile" ? Profile : (findPage(menu, route.page)?.View ?? NotFound);
  return (
    <ScopeContext value={{ tenant, tenantChosen: Boolean(chosen), selectedTenant, isGlobal, role, caller }}>
      <Frame menu={menu} tenants={names} suspended={suspended}>
        <DialogHost>
          <Fragment key={route.visit}>
            {suspended.has(selectedTenant) && <SuspensionNotice tenant={selectedTenant} />}
            {caller.bootstrap && ["overview", "accounts", "profile"].includes(route.page) && <FirstAccount />}
            <View />
          </Fragment>
        </DialogHost>
        <ConsentDialog />
      </Frame>
    </ScopeContext>
  );
}
