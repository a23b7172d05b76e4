import { api, ifMatch, type Schemas } from "../../api/client";

export type Plan = Schemas["PlanView"];

export const planKey = (name: string) => ["plan", name];

/** Changes a plan unless someone else has since it was loaded. */
export const changePlan = (plan: Plan, body: Schemas["PlanChange"]) =>
  api.PATCH("/plans/{name}", { params: { path: { name: plan.name } }, headers: ifMatch(plan), body });
