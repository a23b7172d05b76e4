import { api, bodyOf, ifMatch, type Schemas } from "../../api/client";
import { warningsDialog } from "../../ui/dialog";

export type Plan = Schemas["PlanView"];

export const planKey = (name: string) => ["plan", name];

/** Changes a plan unless someone else has since it was loaded. Resolves to the dialog with the broker's warnings. */
export async function changePlan(plan: Plan, body: Schemas["PlanChange"]) {
  const request = { params: { path: { name: plan.name } }, headers: ifMatch(plan), body };
  const { warnings } = await bodyOf(api.PATCH("/plans/{name}", request));
  return warningsDialog(warnings);
}
