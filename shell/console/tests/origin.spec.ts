import { expect } from "@playwright/test";
import { test } from "./fixtures";

test("shows who published a queued or retained message", async ({ page, ui, broker }) => {
  const valve = await broker.connect({ clientId: "valve", clean: false, properties: { sessionExpiryInterval: 600 } });
  await valve.subscribeAsync("#", { qos: 1 });
  await valve.endAsync();
  await broker.api("POST", "/tenants/default/users", { name: "ann", password: "a long password" });
  const panel = await broker.connect({ clientId: "panel", username: "ann", password: "a long password" });
  await panel.publishAsync("target", "open", { qos: 1, retain: true });
  const meter = await broker.connect({ clientId: "meter" });
  await meter.publishAsync("flow", "3", { qos: 1 });

  await ui.logIn(`${broker.consoleUrl}#/clients?client=valve`, broker.token());
  await ui.tab("Queue");
  await expect(page.locator('[data-label="Published by"]')).toHaveText([/^panelas ann.*\d:\d\d/, /^meter(?!as)/]);
  await ui.press("View", ui.row("flow"));
  await ui.dismiss("Published bymeterUserAnonymous");

  await ui.open("Topics");
  await ui.press("View");
  await expect(ui.dialog.getByRole("definition")).toHaveText(["panel", "ann", /\d:\d\d/]);
  await ui.expectAccessible();
  await ui.dismiss("open");

  // Only an older broker stores a message without an origin.
  await page.route("**/retained/message?*", async (route) => {
    await route.fulfill({ json: { ...(await (await route.fetch()).json()), origin: null } });
  });
  await ui.press("View");
  await expect(ui.dialog).toContainText("open");
  await expect(ui.dialog).not.toContainText("Published");
});
