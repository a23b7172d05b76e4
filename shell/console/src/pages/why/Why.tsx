import { useScope } from "../../app/scope";
import { Page } from "../../ui/Page";
import { PageTabs } from "../../ui/tabs";
import { Denials } from "./Denials";
import { Drops } from "./Drops";
import { PermissionTester } from "./PermissionTester";
import { RefusedLogins } from "./RefusedLogins";

export function Why() {
  const { tenant } = useScope();
  return (
    <Page title="Why" summary={`Find out why a client of tenant ${tenant} was refused or a message did not arrive.`}>
      <PageTabs
        tabs={{
          "Refused logins": <RefusedLogins />,
          "Denied operations": <Denials />,
          "Dropped messages": <Drops />,
          "Permission tester": <PermissionTester />,
        }}
      />
    </Page>
  );
}
