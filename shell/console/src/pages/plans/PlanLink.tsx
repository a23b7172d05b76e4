import { useScope } from "../../app/scope";
import { PageLink } from "../../ui/PageLink";

/** The parameters that keep the top bar's tenant while a link leads to the Plans page. */
export function useChosenTenant(): Record<string, string> {
  const { tenant, tenantChosen } = useScope();
  return tenantChosen ? { tenant } : {};
}

/** A plan's name. Only a global login can open the plan. */
export function PlanLink({ name, tab }: { name: string; tab?: string }) {
  const params = { ...useChosenTenant(), plan: name, ...(tab && { tab }) };
  if (!useScope().isGlobal) return name;
  return (
    <PageLink page="plans" params={params}>
      {name}
    </PageLink>
  );
}
