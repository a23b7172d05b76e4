import { expect } from "@playwright/test";
import { test } from "./fixtures";

test("turns receipts on for a tenant and a plan, and shows a command's receipt", async ({ page, ui, broker }) => {
  const toggle = page.getByRole("switch", { name: "Publish receipts" });
  await ui.logIn(broker.consoleUrl, broker.token());
  await ui.open("Receipts");
  await toggle.click();
  await ui.press("Create a stream");
  await ui.save({ Name: "receipts" });

  const door = await broker.connect({ clientId: "door-7" });
  await door.subscribeAsync("commands/door-7", { qos: 1 });
  const backend = await broker.connect({});
  await backend.subscribeAsync("$receipts/#", { qos: 1 });
  const receipt = new Promise((resolve) => backend.once("message", resolve));
  const properties = { messageExpiryInterval: 600, userProperties: { "mast-receipt": "order-1842" } };
  await backend.publishAsync("commands/door-7", "unlock", { qos: 1, properties });
  await receipt;
  await ui.press("Refresh");
  await expect(ui.row("$receipts/door-7")).toContainText(/delivered.*order-1842/);
  await expect(page.getByRole("figure")).toHaveCount(0);
  await ui.expectAccessible();

  await broker.api("POST", "/plans", { name: "pro" });
  await broker.api("POST", "/tenants", { name: "acme", plan: "pro" });
  await page.goto(`${broker.consoleUrl}#/plans?plan=pro&tab=Receipts`);
  await expect(toggle).not.toBeChecked();
  await toggle.click();
  await expect.poll(() => broker.api("GET", "/plans/pro")).toMatchObject({ receipts: true });
  await page.goto(`${broker.consoleUrl}#/receipts?tenant=acme`);
  await expect(toggle).toBeDisabled();
  await expect(toggle).toBeChecked();
});
