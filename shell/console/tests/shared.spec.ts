import { expect } from "@playwright/test";
import { ConsolePage } from "./ConsolePage";
import { test } from "./fixtures";
import { startTarget } from "./target";

test("creates, edits, tests and deletes a shared connector", async ({ page, browser, ui, broker, defer }) => {
  const target = await startTarget();
  defer(target.stop);
  await broker.api("POST", "/plans", { name: "pro" });
  await broker.api("POST", "/tenants", { name: "acme", plan: "pro" });
  await broker.api("POST", "/tenants", { name: "globex" });
  const tenants = page.locator("[data-label=Tenant]");
  await ui.logIn(broker.consoleUrl, broker.token());
  await ui.open("All connectors");
  await ui.press("New shared connector");
  await expect(ui.dialog.getByLabel("Type").getByRole("option")).toHaveText(["Webhook", "Kafka", "NATS", "PostgreSQL"]);
  await ui.dialog.getByRole("textbox", { name: "Name", exact: true }).fill("hook");
  await ui.submit({ URLs: target.url, Routes: "tele/#", "Bearer token": "s3cret" });
  await ui.expectFieldError("Tenants", /no tenant is selected/);
  await ui.submit({ Plans: "gold" });
  await ui.expectFieldError("Plans", /gold/);
  await ui.submit({ Plans: "pro", Fields: "tenant=payload" });
  await ui.expectFieldError("Fields", /mast adds tenant/);
  await ui.expectAccessible();
  await ui.save({ Fields: "" });
  await expect(tenants).toHaveText("Shared by 1");
  await ui.press("Test");
  await ui.dismiss("Connected to 127.0.0.1");

  await page.getByRole("link", { name: "hook" }).click();
  await expect(tenants).toHaveText(["acme"]);
  await ui.press("Edit");
  await ui.save({ Tenants: "glob*" });
  await expect(tenants).toHaveText(["acme", "globex"]);
  await broker.api("POST", "/tenants/globex/publish", { topic: "tele/1", payload: "on", qos: 1 });
  await ui.polled(expect(page.locator("[data-label=Delivered]")).toHaveText(["0", "1"]));
  expect(target.requests).toEqual([expect.stringMatching(/^Bearer s3cret .*"tenant":"globex"/)]);
  await ui.expectAccessible();
  await ui.tab("Settings");
  await expect(ui.row("Tenants")).toContainText("glob*");
  await ui.tab("Preview");
  await page.getByLabel("Sample topic").fill("tele/2");
  await ui.press("Show result");
  await expect(page.getByRole("tabpanel")).toContainText('"tenant":"sample"');

  // Within a tenant, the operator can inspect it, and the tenant sees only its state and counters.
  await page.goto(`${broker.consoleUrl}#/connectors?tenant=acme`);
  await expect(ui.row("@hook")).toContainText("Shared connector");
  await expect(ui.row("@hook").getByRole("button")).toHaveText(["@hook", "Test"]);
  const { token } = await broker.api("POST", "/tokens", { tenant: "acme", role: "admin" });
  const tenantPage = await browser.newPage();
  defer(() => tenantPage.close());
  const tenantUi = new ConsolePage(tenantPage);
  await tenantUi.logIn(`${broker.consoleUrl}#/connectors`, token);
  await expect(tenantUi.row("@hook")).toContainText("Managed by the operator");
  await expect(tenantUi.menu.getByRole("link", { name: "Backends" })).toHaveCount(0);
  await tenantUi.press("@hook");
  await tenantUi.dismiss("The operator manages this connector");

  await ui.press("@hook");
  await ui.dialog.getByRole("link", { name: "shared connector hook" }).click();
  await ui.press("Disable");
  await ui.save();
  await expect(page.getByRole("definition").filter({ hasText: "Disabled" })).toBeVisible();
  await ui.press("Delete");
  await ui.save();
  await expect(page.getByText("No connectors found.")).toBeVisible();
});
