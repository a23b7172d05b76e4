import { expect } from "@playwright/test";
import { test } from "./fixtures";
import { startTarget } from "./target";

const TENANTS = 1000;
const ON_PLAN = 30;
const WITH_OWN_CONNECTOR = 30;
const nameOf = (index: number) => `t${String(index).padStart(3, "0")}`;

test("stays readable with 1,000 tenants and a shared connector, also in an outage", async ({
  page,
  ui,
  start,
  defer,
}) => {
  const target = await startTarget();
  defer(target.stop);
  const names = Array.from({ length: TENANTS }, (_, index) => nameOf(index));
  const settings = { url: [target.url], topics: ["tele/#"] };
  // The configuration file creates tenants much faster than the API.
  const broker = await start("single", names.map((name) => `[tenant.${name}]`).join("\n"));
  await broker.api("POST", "/plans", { name: "pro" });
  for (const name of names.slice(0, ON_PLAN)) await broker.api("PATCH", `/tenants/${name}`, { plan: "pro" });
  for (const name of names.slice(0, WITH_OWN_CONNECTOR)) {
    await broker.api("PUT", `/tenants/${name}/connectors/own`, { settings });
  }
  await broker.api("PUT", "/connectors/db", { settings: { ...settings, tenants: ["t*"] } });
  const cells = (label: string) => page.locator(`[data-label="${label}"]`);

  await ui.logIn(broker.consoleUrl, broker.token());
  await ui.open("Tenants");
  await expect(page.getByText("1,001 in total")).toBeVisible();
  await expect(cells("Name")).toHaveCount(25);
  await ui.press("Next");
  await expect(ui.row("t024")).toContainText("pro");
  await page.getByRole("searchbox").fill("PRO");
  await expect(page.getByText(`${ON_PLAN} in total`)).toBeVisible();
  await ui.press("Next");
  await expect(cells("Name")).toHaveText(names.slice(25, ON_PLAN));
  await page.getByRole("searchbox").fill("t999");
  await expect(cells("Name")).toHaveText(["t999"]);
  await ui.open("Plans");
  await expect(cells("Tenants")).toHaveText(String(ON_PLAN));

  await ui.open("All connectors");
  await expect(page.getByText("31 in total")).toBeVisible();
  await expect(cells("Tenant").first()).toHaveText("Shared by 1,000");
  await ui.press("Next");
  await expect(cells("Tenant")).toHaveText(names.slice(24, WITH_OWN_CONNECTOR));
  await page.getByLabel("Kind").selectOption("Shared");
  await expect(cells("Tenant")).toHaveCount(1);
  await page.getByLabel("Kind").selectOption("Shared and own");
  await page.getByLabel("Current tenant").selectOption("t007");
  await expect(cells("Tenant")).toHaveText(["Shared by 1,000", "t007"]);
  await page.getByLabel("Current tenant").selectOption("All tenants");
  await page.getByLabel("State").selectOption("Failing");
  await expect(page.getByText("No connectors found.")).toBeVisible();

  target.stop();
  for (const name of names.slice(0, WITH_OWN_CONNECTOR)) {
    await broker.api("POST", `/tenants/${name}/publish`, { topic: "tele/1", payload: "on", qos: 1 });
  }
  await ui.polled(expect(page.getByText("31 in total")).toBeVisible());
  await ui.open("Alarms");
  const active = page.getByRole("alert");
  const outage = active.getByText(`31 connector alarms with one cause: ${new URL(target.url).host}`);
  await ui.polled(expect(outage).toBeVisible());
  await expect(active.getByText("t007/own")).toHaveCount(0);
  await outage.click();
  await expect(active.getByText("t007/own")).toBeVisible();
  await ui.expectAccessible();

  await active.getByRole("link", { name: "See the connector" }).click();
  await expect(page.getByText("1,000 in total")).toBeVisible();
  await page.getByRole("searchbox").fill("t029");
  await expect(cells("Tenant")).toHaveText(["t029"]);
  await expect(cells("Backlog")).toHaveText(/^1(oldest|$)/);
});
