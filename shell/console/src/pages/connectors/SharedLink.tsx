import type { ReactNode } from "react";
import { PageLink } from "../../ui/PageLink";
import { useChosenTenant } from "../plans/PlanLink";

/** Links to the definition of a shared connector, which only a global login can open. */
export function SharedLink({ name, children }: { name: string; children: ReactNode }) {
  return (
    <PageLink page="all-connectors" params={{ ...useChosenTenant(), shared: name }}>
      {children}
    </PageLink>
  );
}
