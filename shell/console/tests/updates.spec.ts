import { expect } from "@playwright/test";
import { test } from "./fixtures";

test("saving a form changes only the edited fields", async ({ page, ui, broker }) => {
  const settings = { url: `${broker.url}/login`, headers: ["x-key: secret"], timeout: "2s" };
  await broker.api("PUT", "/authenticators/http", { enabled: false, settings });
  const rule = { name: "odd", effect: "allow", action: "all", users: ['""'], attributes: { "a=b": "c" } };
  await broker.api("PUT", "/tenants/default/rules", { rules: [rule] });
  await ui.logIn(broker.consoleUrl, broker.token());

  await ui.open("Authenticators");
  const edited = { url: settings.url, headers: ["x-key: ..."], cache_ttl: "1s" };
  await ui.press("Configure", ui.row("by a request to your server"));
  await ui.save({ Settings: JSON.stringify(edited) });
  const { items } = await broker.api("GET", "/authenticators");
  expect([items[3].on, items[3].settings]).toEqual([false, edited]);

  await ui.open("Rules");
  await ui.press("Edit");
  await ui.save({ Name: "renamed" });
  expect((await broker.api("GET", "/tenants/default/rules")).rules).toEqual([{ ...rule, name: "renamed" }]);
  await ui.press("Delete");
  await expect(page.getByText("This leaves an empty list")).toBeVisible();
  await ui.save();
  await expect(page.getByText("An empty list is stored.")).toBeVisible();
});
