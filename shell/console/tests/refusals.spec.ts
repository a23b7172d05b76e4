import { expect, type Locator, type Page } from "@playwright/test";
import { test, type Broker } from "./fixtures";
import { startTarget } from "./target";

const button = (within: Page | Locator, name: string) => within.getByRole("button", { name, exact: true });

const deny = (broker: Broker, ...rules: object[]) =>
  broker.api("PUT", "/rules", { rules: rules.map((rule) => ({ name: "sealed", effect: "deny", ...rule })) });

async function expectUnavailable(control: Locator, reason = /rule "sealed".* can allow it for user/) {
  await expect(control).toBeDisabled();
  await expect(control).toHaveAccessibleDescription(reason);
}

test("disables deleting a retained message if a node rule denies it", async ({ page, ui, broker }) => {
  for (const topic of ["lamp", "valve"]) {
    await broker.api("POST", "/tenants/default/publish", { topic, payload: "on", retain: true });
  }
  const { who } = await broker.api("GET", "/scope");
  await deny(broker, { action: "publish", topics: ["valve"], users: [`console:${who}`], retain: true });
  // A tenant's rules do not apply to the console.
  await broker.api("PUT", "/tenants/default/rules", { rules: [{ effect: "deny" }] });
  await expect(broker.api("DELETE", "/tenants/default/retained/message?topic=valve")).rejects.toThrow("denied");

  await ui.logIn(`${broker.consoleUrl}#/topics`, broker.token());
  const remove = (name: string) => button(page.getByRole("group", { name }), "Delete");
  await expectUnavailable(remove("valve"));
  await remove("lamp").click();
  await ui.save();

  await page.route("**/explain", (route) => route.abort());
  await ui.press("Refresh");
  await expect(remove("valve")).toBeEnabled();
});

test("disables a tenant's publish, subscription or command if a node rule denies it", async ({ page, ui, broker }) => {
  await broker.api("PUT", "/tenants/default/streams/all", { settings: { filter: "vault/#" } });
  await deny(
    broker,
    { topics: ["vault/#"], client_ids: ["console-*"] },
    { name: "no-retain", action: "publish", retain: true },
  );
  const { token } = await broker.api("POST", "/tokens", { tenant: "default", role: "operator" });
  await ui.logIn(broker.consoleUrl, token);
  await ui.subscribe("lamp");
  for (const filter of ["vault/#", "$share/g/vault/#", "$since/1h/vault/#"]) {
    await page.getByLabel("Topic filter").fill(filter);
    await expectUnavailable(button(page, "Subscribe"));
  }
  await expect(page.getByRole("alert")).toContainText("Subscribing to vault/# is denied");

  await page.getByLabel("Topic name").fill("lamp");
  await page.getByLabel("Retain").check();
  await expectUnavailable(button(page, "Publish"), /rule "no-retain"/);
  await ui.expectAccessible();
  await page.getByLabel("Retain").uncheck();
  await ui.press("Publish");
  await expect(ui.row("lamp")).toBeVisible();

  await ui.press("Send a command");
  await ui.fill({ "Command topic": "vault/open" });
  await expectUnavailable(button(page, "Send"), /Publishing to vault\/open/);
  await ui.fill({ "Command topic": "lamp", "Response topic": "vault/reply" });
  await expectUnavailable(button(page, "Send"), /Subscribing to vault\/reply/);

  await page.route("**/explain", (route) => route.fulfill({ status: 503 }));
  await ui.polled(expect(button(page, "Send")).toBeEnabled());
  await ui.submit();
  await expect(ui.dialog).toContainText("the message was refused");
});

test("disables a new group or alarm webhook while a node rule denies its subscription", async ({
  page,
  ui,
  broker,
}) => {
  await deny(broker, { users: ["$connector"], client_ids: ["$connector/$group/workers", "$connector/alarms"] });
  const settings = { filter: "jobs/#" };
  await expect(broker.api("PUT", "/tenants/default/groups/workers", { settings })).rejects.toThrow("not_started");

  await ui.logIn(`${broker.consoleUrl}#/alarms`, broker.token());
  await page.getByRole("button", { name: /webhook/ }).click();
  await expectUnavailable(button(page, "Create"));
  await ui.dismiss("Subscribing to $SYS-alarms is denied");

  await ui.open("Groups");
  await ui.press("New group");
  await ui.fill({ Name: "workers", "Topic filter": settings.filter });
  await expectUnavailable(button(page, "Save"));
  await broker.api("DELETE", "/rules");
  await ui.polled(expect(button(page, "Save")).toBeEnabled());
  await ui.save();
});

test("disables starting a connector if a node rule denies a route", async ({ page, ui, broker, defer }) => {
  const target = await startTarget();
  defer(target.stop);
  const path = "/tenants/default/connectors/hook";
  await broker.api("PUT", path, { settings: { url: [target.url], topics: ["# out 1 vault/"], enabled: false } });
  await deny(broker, { topics: ["vault/#"], client_ids: ["$connector/hook"] });
  await expect(broker.api("PATCH", path, { settings: { enabled: true } })).rejects.toThrow("not_started");

  await ui.logIn(`${broker.consoleUrl}#/connectors`, broker.token());
  await expectUnavailable(button(page, "Enable"));
  await ui.press("Edit");
  await ui.dialog.getByLabel("Enabled").check();
  await expectUnavailable(button(page, "Save"));
  await ui.save({ Routes: "lamp" });
});
