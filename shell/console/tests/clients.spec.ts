import { readFileSync } from "node:fs";
import { expect } from "@playwright/test";
import { test } from "./fixtures";

const PERSISTENT = { clean: false, properties: { sessionExpiryInterval: 600 } };

test("pages, searches and exports clients without polling", async ({ page, ui, broker }) => {
  const ids = [...Array.from({ length: 30 }, (_, n) => `meter-${n}`), '=1+"2";@x'];
  await Promise.all(ids.map((clientId) => broker.connect({ clientId })));
  await page.clock.install();
  await ui.logIn(`${broker.consoleUrl}#/clients`, broker.token());
  await expect(page.getByText("31 in total")).toBeVisible();
  await ui.press("Next");
  await expect(ui.row("meter-")).toHaveCount(6);

  await ui.press("Export CSV");
  const [download] = await Promise.all([page.waitForEvent("download"), ui.save()]);
  const lines = readFileSync(await download.path(), "utf8")
    .trim()
    .split("\r\n");
  expect(lines).toHaveLength(32);
  expect(lines[1]).toContain(`"'=1+""2"";'@x",true,`);

  await page.getByLabel("Client ID, user or address").fill("TER-1");
  await expect(ui.row("meter-")).toHaveCount(11);
  let scans = 0;
  page.on("request", (request) => request.url().includes("/clients?") && scans++);
  await Promise.all([page.waitForResponse("**/scope"), page.clock.fastForward(20_000)]);
  expect(scans).toBe(0);
  await broker.connect({ clientId: "meter-100" });
  await ui.press("Refresh");
  await expect(ui.row("meter-")).toHaveCount(12);
});

test("finds a backlog, purges it and traces the client", async ({ page, ui, broker }) => {
  for (const [clientId, filter] of [
    ["valve", "jobs/#"],
    ["worker", "$share/crew/tasks"],
  ]) {
    const client = await broker.connect({ clientId, ...PERSISTENT });
    await client.subscribeAsync(filter, { qos: 1 });
    await client.endAsync();
  }
  await expect.poll(() => broker.api("GET", "/tenants/default/clients?connected=false")).toMatchObject({ total: 2 });
  const sender = await broker.connect({ clientId: "sender" });
  for (const topic of ["jobs/1", "jobs/2", "jobs/3", "tasks", "tasks"])
    await sender.publishAsync(topic, "open", { qos: 1 });

  await ui.logIn(`${broker.consoleUrl}#/subscriptions`, broker.token());
  await page.getByLabel("Receivers of this topic").fill("jobs/1");
  await expect(ui.row("Offline")).toHaveText([/valve/]);
  await ui.open("Groups");
  await expect(ui.row("crew").getByRole("cell")).toHaveText([
    "crewUndeclared",
    "tasks",
    "None",
    "0 of 1",
    "0",
    "2",
    "",
  ]);
  await page.getByRole("link", { name: "crew" }).click();
  await expect(ui.row("worker")).toContainText("Offline");

  await ui.open("Clients");
  await page.getByLabel("Order").selectOption("Largest backlog");
  await expect(page.getByRole("cell").first()).toHaveText("valve");
  await page.getByRole("link", { name: "valve" }).click();
  await expect(page.getByText("Offline: by the client")).toBeVisible();
  await ui.tab("Queue");
  await expect(ui.row("open")).toHaveCount(3);
  await ui.press("Purge");
  await ui.submit();
  await ui.dismiss("Messages dropped: 3");
  await expect(page.getByText("The queue is empty.")).toBeVisible();

  await ui.tab("Packet trace");
  await ui.press("Start trace");
  await expect(page.getByText("Waiting for packets.")).toBeVisible();
  const valve = await broker.connect({ clientId: "valve", ...PERSISTENT });
  await valve.publishAsync("valve/state", "shut", { qos: 1 });
  await ui.press("Stop trace");
  await expect(ui.row("CONNACK")).toContainText("To client");
  await expect(ui.row("valve/state")).toContainText("From client");
  await ui.expectAccessible();

  await ui.open("Clients");
  await page.getByLabel("Drops").selectOption("With drops");
  await expect(page.getByRole("table").getByRole("link")).toHaveText(["valve"]);
});

test("Back restores the filters of the client list", async ({ page, ui, broker }) => {
  for (const clientId of ["meter-1", "meter-2", "valve"]) await broker.connect({ clientId });
  await ui.logIn(broker.consoleUrl, broker.token());
  await ui.open("Clients");
  const search = page.getByLabel("Client ID, user or address");
  const clients = page.getByRole("table").getByRole("link");
  await page.getByLabel("Order").selectOption("Newest first");
  await search.fill("meter");
  await expect(clients).toHaveText(["meter-2", "meter-1"]);
  await expect(search).toBeFocused();
  await clients.first().click();
  await expect(page.getByRole("heading", { level: 1 })).toHaveText("meter-2");

  await page.goBack();
  await expect(clients).toHaveText(["meter-2", "meter-1"]);
  await expect(search).toHaveValue("meter");
  await expect(page.getByLabel("Order")).toHaveValue("since");
  await ui.open("Clients");
  await expect(search).toHaveValue("");
  await expect(clients).toHaveCount(3);
});
