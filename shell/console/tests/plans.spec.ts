import { expect } from "@playwright/test";
import { kindOf, LIMIT_NAMES, type LimitKind } from "../src/pages/tenants/limitText";
import { test } from "./fixtures";

test("builds a plan, gives it to tenants and shows what it owns", async ({ page, ui, broker }) => {
  const limit = (label: string) => page.getByRole("row").filter({ has: page.getByText(label, { exact: true }) });
  await ui.logIn(broker.consoleUrl, broker.token());
  await ui.open("Plans");
  await ui.press("New plan");
  await ui.save({ Name: "pro" });
  await page.getByRole("link", { name: "pro", exact: true }).click();
  await ui.press("Edit description");
  await ui.save({ Description: "Paying customers" });
  await ui.press("Set", limit("Connections"));
  await ui.save({ Value: "500" });
  await expect(limit("Connections")).toContainText("500");
  await ui.expectAccessible();

  await ui.tab("Rules");
  await ui.press("New rule");
  await ui.submit({ Name: "meters-only", "Topic filters": "meters/#" });
  await ui.dismiss("the plan now has rules");
  await ui.tab("Streams");
  await ui.press("New stream");
  await ui.save({ Name: "meters", "Topic filter": "meters/#", "Keep for": "30d" });
  await ui.press("New stream");
  await ui.submit({ Name: "meters", "Topic filter": "meters/#" });
  await ui.expectFieldError("Name", /already in use/);
  await ui.press("Cancel");
  await ui.press("Edit");
  await ui.save({ "Keep for": "" });
  await expect(ui.row("meters/#")).toContainText("7d");
  await ui.tab("Groups");
  await ui.press("New group");
  await ui.save({ Name: "billing", "Topic filter": "meters/#" });
  await ui.tab("Presence");
  await page.getByRole("switch").click();
  await expect.poll(() => broker.api("GET", "/plans/pro")).toMatchObject({ presence: true });

  await ui.open("Tenants");
  await ui.press("New tenant");
  await ui.dialog.getByLabel("Plan").selectOption("pro");
  await ui.save({ Name: "acme" });
  await expect(ui.row("acme").getByRole("link", { name: "pro" })).toBeVisible();
  // This tenant belongs to the configuration file.
  await ui.press("Edit", ui.row("default"));
  await ui.dialog.getByLabel("Plan").selectOption("pro");
  await ui.save();
  await ui.open("Plans");
  await expect(ui.row("Paying customers").locator("[data-label=Tenants]")).toHaveText("2");
  await ui.press("Delete");
  await ui.submit();
  await ui.dismiss("in use by 2 of the tenants");

  await broker.api("PUT", "/tenants/acme/limits/subscriptions", { value: 9 });
  await broker.api("PUT", "/tenants/acme/rules", { rules: [{ name: "own", effect: "deny", action: "publish" }] });
  await page.getByLabel("Current tenant").selectOption("acme");
  await ui.open("Limits");
  await expect(limit("Connections")).toContainText("Plan pro");
  await expect(limit("Subscriptions")).toContainText("This tenant");
  // Setting the inherited value pins it.
  await ui.press("Set", limit("Connections"));
  await ui.save({ Value: "500" });
  await expect(limit("Connections")).toContainText("This tenant");
  await ui.expectAccessible();
  await ui.open("Rules");
  await expect(page.locator("[data-label=Name]")).toHaveText(["own", "meters-only"]);
  await expect(ui.row("meters-only").getByRole("button")).toHaveCount(0);
  for (const name of ["Streams", "Groups"]) {
    await ui.open(name);
    await expect(ui.row("meters/#")).toContainText("Plan");
    await expect(ui.row("meters/#").getByRole("button")).toHaveCount(0);
  }
  await page.getByRole("link", { name: "billing" }).click();
  await expect(page.getByRole("button", { name: "Purge" })).toBeVisible();
  await expect(page.getByRole("button", { name: "Edit" })).toHaveCount(0);
  await ui.open("Presence");
  await expect(page.getByRole("switch", { name: "Publish presence" })).toBeDisabled();

  await ui.open("Tenants");
  for (const tenant of ["acme", "default"]) {
    await ui.press("Edit", ui.row(tenant));
    await expect(ui.dialog.getByLabel("Plan")).toHaveValue("pro");
    await ui.dialog.getByLabel("Plan").selectOption("No plan");
    await ui.submit();
    // Only default has no rules of its own, so leaving the plan opens its topics.
    if (tenant === "default") await ui.press("Accept and save");
    await expect(ui.dialog).toHaveCount(0);
  }
  await ui.open("Plans");
  await ui.press("Delete");
  await ui.save();
  await expect(page.getByText("No plans.")).toBeVisible();

  // A plan's page offers the limits of the console's own list.
  const { items: limits } = await broker.api("GET", "/tenants/acme/limits");
  expect(new Set(LIMIT_NAMES.map(kindOf))).toEqual(
    new Set(limits.map(({ name, unit }: LimitKind) => ({ name, unit }))),
  );

  // A real tenant starts too quickly to be seen in this state.
  await page.route("**/v1/tenants?*", async (route) => {
    const { items } = await (await route.fetch()).json();
    await route.fulfill({ json: { items: items.map((tenant: object) => ({ ...tenant, state: "starting" })) } });
  });
  await ui.open("Tenants");
  await expect(ui.row("acme")).toContainText("Starting");
  await page.unrouteAll({ behavior: "wait" });
});
