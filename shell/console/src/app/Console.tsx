import { Button, Stack } from "@mantine/core";
import { useQuery } from "@tanstack/react-query";
import { api, bodyOf } from "../api/client";
import { useTenantNames } from "../api/tenants";
import { setToken } from "../api/token";
import { ErrorAlert } from "../ui/alerts";
import { DialogHost } from "../ui/dialog";
import { Loading, Page } from "../ui/Page";
import { Frame } from "./Frame";
import { PAGES } from "./pages";
import { useRoute } from "./route";
import { ScopeContext } from "./scope";

const NotFound = () => <Page title="Page not found" summary="This page does not exist or needs a global token." />;

/** Resolves the token's scope and the route to a page. */
export function Console() {
  const route = useRoute();
  const scope = useQuery({ queryKey: ["scope"], queryFn: () => bodyOf(api.GET("/scope")) });
  const names = useTenantNames();
  if (!scope.data || !names.data) {
    const error = scope.error ?? names.error;
    if (!error) return <Loading />;
    return (
      <Stack component="main" align="center" p="xl">
        <ErrorAlert error={error} />
        <Button onClick={() => setToken(null)}>Log out</Button>
      </Stack>
    );
  }

  const isGlobal = !scope.data.tenant;
  const initialTenant = names.data.includes("default") ? "default" : (names.data[0] ?? "");
  const tenant = scope.data.tenant ?? route.params.get("tenant") ?? initialTenant;
  const pages = PAGES.filter((page) => isGlobal || !page.globalOnly);
  const View = pages.find((page) => page.path === route.page)?.View ?? NotFound;
  return (
    <ScopeContext value={{ tenant, isGlobal }}>
      <Frame pages={pages} tenants={names.data}>
        <DialogHost key={route.hash}>
          <View />
        </DialogHost>
      </Frame>
    </ScopeContext>
  );
}
