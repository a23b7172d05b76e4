import { expect } from "@playwright/test";
import { freePorts } from "../scripts/broker.js";
import { test } from "./fixtures";

const TENANT = "/tenants/default";

// The part of a 1366 x 800 screen that a browser leaves to the page.
test.use({ viewport: { width: 1366, height: 660 } });

test("the menu fits a laptop and counts alarms, and pages show plain values", async ({ page, ui, broker }) => {
  await broker.api("PUT", `${TENANT}/limits/connections`, { value: 1 });
  const client = await broker.connect({});
  await client.publishAsync("door", "ajar", { qos: 1, retain: true });
  await ui.logIn(`${broker.consoleUrl}#/limits?tenant=default`, broker.token());
  await expect(page.getByRole("table")).toBeVisible();
  await expect.soft(ui.menu.getByRole("link").last()).toBeInViewport({ ratio: 1 });
  await ui.polled(expect.soft(ui.menu.getByRole("link", { name: "Alarms 1 active, 1 critical" })).toBeVisible());
  await expect.soft(page.getByRole("table")).not.toContainText("_");
  await expect.soft(ui.row("Longest session expiry")).toContainText("7 days");

  await page.goto(`${broker.consoleUrl}#/topics`);
  await expect.soft(page.getByRole("group", { name: "door" })).toContainText("ajar");
  await page.goto(`${broker.consoleUrl}#/topics?topic=door&tab=Retained+messages`);
  await expect.soft(ui.row("door")).toContainText("ajar");
});

test("hides internal sessions, and offers no action that the broker refuses", async ({ page, ui, broker }) => {
  const [closedPort] = await freePorts(1);
  await broker.api("PUT", `${TENANT}/connectors/hook`, {
    settings: { url: [`http://127.0.0.1:${closedPort}/`], topics: ["site/#"] },
  });
  await broker.api("PUT", `${TENANT}/groups/crew`, { settings: { filter: "jobs/#" } });
  await broker.api("PUT", `${TENANT}/streams/urgent`, { settings: { filter: "jobs/urgent" } });
  await broker.api("POST", "/bans", { tenant: "default", client_id: "noisy" });
  await (await broker.connect({ clientId: "meter" })).subscribeAsync("site/#");
  const visit = (route: string) => page.goto(`${broker.consoleUrl}#/${route}`);
  const button = (name: string | RegExp) => page.getByRole("button", { name });

  await ui.logIn(`${broker.consoleUrl}#/clients`, broker.token());
  await expect.soft(page.getByRole("region", { name: "Clients" }).getByRole("link")).toHaveText(["meter"]);
  await expect.soft(page.getByText("1 in total")).toBeVisible();
  await visit("subscriptions");
  await expect.soft(page.getByRole("region", { name: "Subscribers" }).getByRole("link")).toHaveText(["meter"]);

  await visit("connectors");
  await ui.press("hook");
  await expect.soft(button("Rewind")).toBeDisabled();
  await ui.dialog.getByRole("link", { name: "$connector/hook" }).click();
  await expect(page.getByRole("tab", { name: "Queue" })).toBeVisible();
  await expect.soft(button(/Ban|Revoke|Erase/)).toHaveCount(0);

  for (const [route, name] of [
    ["groups?group=crew", "Rewind"],
    ["tokens", "Revoke"],
    ["clients?client=noisy", "Ban"],
  ]) {
    await visit(route);
    await expect.soft(button(name)).toBeDisabled();
  }
  await visit("topics?topic=jobs/%23");
  await expect.soft(page.getByRole("note")).toContainText("Narrow the filter");
});
