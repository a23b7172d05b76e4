import { expect, type Page } from "@playwright/test";
import { test } from "./fixtures";

const TENANT = "/tenants/default";

const fact = (page: Page, label: string) => page.locator(`dt:text-is("${label}") + dd`);

test("inspects a group's backlog in two steps, then purges and rewinds it", async ({ page, ui, broker }) => {
  await broker.api("PUT", `${TENANT}/streams/jobs`, { settings: { filter: "jobs/#" } });
  await broker.api("PUT", `${TENANT}/groups/crew`, { settings: { filter: "jobs/#", order: "topic" } });
  const sender = await broker.connect({ clientId: "sender" });
  for (const job of [1, 2, 3]) await sender.publishAsync(`jobs/${job}`, `weld ${job}`, { qos: 1 });
  await ui.logIn(broker.consoleUrl, broker.token());

  await ui.open("Groups");
  await expect(ui.row("crew").getByRole("cell")).toContainText(["Declared", "jobs/#", "By topic", "0 of 0", "0", "3"]);
  await page.getByRole("link", { name: "crew" }).click();
  await ui.polled(expect(fact(page, "Backlog")).toHaveText("3"));
  await expect(fact(page, "Oldest message")).toHaveText(/^\d+\ss old$/);
  await expect(ui.row("weld")).toHaveText([/weld 1.*sender/, /weld 2/, /weld 3/]);
  await ui.expectAccessible();

  await ui.press("Purge");
  await ui.submit();
  await ui.dismiss("Messages dropped: 3");
  await ui.polled(expect(fact(page, "Backlog")).toHaveText("0"));

  await ui.press("Rewind");
  await ui.submit({ "Rewind to": "2d" });
  await ui.expectFieldError("Rewind to", /history begins only at/);
  await ui.save({ "Rewind to": "earliest" });
  await ui.polled(expect(fact(page, "Backlog")).toHaveText("3"));

  const worker = await broker.connect({ clientId: "worker" });
  await worker.subscribeAsync("$share/crew/jobs/#", { qos: 1 });
  await ui.polled(expect(ui.row("worker").locator('[data-label="Acknowledged"]')).toHaveText("3"));
  await page.getByRole("link", { name: "worker" }).click();
  await ui.tab("Subscriptions");
  await page.getByRole("link", { name: "$share/crew/jobs/#" }).click();
  await ui.polled(expect(fact(page, "Backlog")).toHaveText("0"));
});

test("creates, edits and deletes a group, but not one of the file", async ({ page, ui, start }) => {
  const broker = await start("single", '[tenant.default.group.fixed]\nfilter = "other/#"');
  await ui.logIn(broker.consoleUrl, broker.token());
  await ui.open("Groups");
  await expect(ui.row("fixed")).toContainText("Configuration file");
  await expect(ui.row("fixed").getByRole("button")).toHaveCount(0);

  await ui.press("New group");
  await ui.dialog.getByLabel(/^Order/).selectOption("By topic level");
  await ui.submit({ Name: "crew", "Topic filter": "jobs/#/x" });
  await ui.expectFieldError("Topic filter", /#/);
  await ui.expectAccessible();
  await ui.save({ "Topic filter": "jobs/#", "Topic level": "3" });
  await expect(ui.row("crew")).toContainText("By topic level 3");

  await ui.press("New group");
  await ui.submit({ Name: "crew", "Topic filter": "jobs/#" });
  await ui.expectFieldError("Name", /already in use/);
  await page.keyboard.press("Escape");

  await ui.press("Edit");
  await ui.save({ "Maximum messages": "50" });
  const { settings } = await broker.api("GET", `${TENANT}/groups/crew`);
  expect(settings).toMatchObject({ filter: "jobs/#", order: "level:3", max_messages: 50, max_size: "1GiB" });
  await ui.press("Delete");
  await ui.save();
  await expect(ui.row("crew")).toBeHidden();
});

test("purges and declares an undeclared group", async ({ page, ui, broker }) => {
  const worker = await broker.connect({ clientId: "worker", clean: false, properties: { sessionExpiryInterval: 600 } });
  await worker.subscribeAsync("$share/crew/jobs/+", { qos: 1 });
  await worker.endAsync();
  await expect.poll(() => broker.api("GET", `${TENANT}/clients?connected=false`)).toMatchObject({ total: 1 });
  await (await broker.connect({})).publishAsync("jobs/1", "weld", { qos: 1 });
  await ui.logIn(broker.consoleUrl, broker.token());

  await ui.open("Subscriptions");
  await page.getByRole("link", { name: "$share/crew/jobs/+" }).click();
  await expect(ui.row("worker")).toContainText("Offline");
  await expect(ui.row("weld")).toContainText("Waiting");
  await expect(page.getByRole("button", { name: "Rewind" })).toBeHidden();
  await ui.press("Purge");
  await ui.submit();
  await ui.dismiss("Messages dropped: 1");
  await ui.press("Declare");
  await ui.save();
  await expect(fact(page, "Declared")).toHaveText("Yes");
});
