import { expect } from "@playwright/test";
import { freePorts } from "../scripts/broker.js";
import { test } from "./fixtures";

const MARKUP = "<img src=x> a/b?c#d&%";

test("logs in under a sub-path and survives replacing the bootstrap token", async ({ page, ui, broker }) => {
  const prefixed = `${broker.consoleUrl}proxy/mast/`;
  await page.route("**", async (route) => {
    const url = route.request().url();
    expect(url).toContain(prefixed);
    await route.continue({ url: url.replace(prefixed, broker.consoleUrl) });
  });
  await ui.logIn(prefixed, "wrong");
  await expect(page.getByRole("alert")).toContainText("token");
  await ui.expectAccessible();
  await ui.logIn(prefixed, broker.token());
  await expect(page.getByText(`mast sub -h 127.0.0.1 -p ${broker.mqttPort}`)).toBeVisible();

  await ui.open("Tokens");
  await ui.press("New token");
  await ui.dialog.getByLabel("Tenant").selectOption("All tenants");
  await ui.submit({ Description: "operations" });
  await expect(ui.dialog).toContainText("replaces the bootstrap token");
  await page.reload();
  await expect(ui.row("operations")).toBeVisible();
  await ui.press("Log out");
  expect(await page.evaluate(() => sessionStorage.length)).toBe(0);
});

test("sets up a tenant, finds its client and explains refusals", async ({ page, ui, broker }) => {
  await ui.logIn(broker.consoleUrl, broker.token());
  await ui.open("Tenants");
  await ui.press("New tenant");
  await ui.save({ Name: "acme" });
  await page.getByLabel("Current tenant").selectOption("acme");
  await ui.open("Users");
  await ui.press("New user");
  await ui.dialog.getByLabel("Client type").selectOption("application");
  await ui.save({ Name: "pump", Password: "correct" });
  await ui.open("Rules");
  await ui.press("New rule");
  await ui.save({ Name: "site-only", "Topic filters": "site/#" });

  const login = { username: "acme:pump", password: "correct", clientId: MARKUP };
  const client = await broker.connect({ ...login, clean: false, properties: { sessionExpiryInterval: 600 } });
  await client.subscribeAsync("site/commands");
  await expect(client.publishAsync("elsewhere", "x", { qos: 1 })).rejects.toThrow("Not authorized");
  await expect(broker.connect({ ...login, clientId: "mistyped", password: "other" })).rejects.toThrow();

  await ui.open("Why");
  await expect(ui.row("mistyped")).toContainText(/wrong/);
  await ui.tab("Denied operations");
  await expect(ui.row("elsewhere")).toContainText(MARKUP);
  await ui.tab("Permission tester");
  await page.getByLabel("Topic").fill("site/1");
  await ui.press("Test");
  await expect(page.getByRole("alert")).toContainText(/Allowed.*site-only/);
  await ui.expectAccessible();

  await ui.open("Clients");
  await expect(ui.row(MARKUP)).toContainText("application");
  await page.getByRole("link", { name: MARKUP }).click();
  await expect(ui.row("site/commands")).toBeVisible();
  await ui.expectAccessible();
  for (const action of ["Disconnect", "End session", "Ban"]) {
    await ui.press(action);
    await ui.save();
  }
  await expect(page.getByText("This client has no session.")).toBeVisible();
  expect(client.connected).toBe(false);
  await expect(broker.connect(login)).rejects.toThrow("Banned");
});

test("pages and filters clients, and reads and deletes a retained message", async ({ page, ui, broker }) => {
  const [client] = await Promise.all(Array.from({ length: 30 }, (_, n) => broker.connect({ clientId: `meter-${n}` })));
  await client.publishAsync("site/state", '{"id":9007199254740993}', { qos: 1, retain: true });
  await ui.logIn(`${broker.consoleUrl}#/clients`, broker.token());
  await expect(ui.row("meter-")).toHaveCount(25);
  await ui.press("Next");
  await expect(ui.row("meter-")).toHaveCount(5);
  await page.getByLabel("Client ID starts with").fill("meter-1");
  await expect(ui.row("meter-")).toHaveCount(11);

  await ui.open("Retained");
  await ui.press("View");
  await ui.tab("JSON");
  await expect(ui.dialog).toContainText('"id": 9007199254740993');
  await ui.tab("Hex");
  await expect(ui.dialog).toContainText("7b 22 69 64");
  await page.keyboard.press("Escape");
  await expect(page.getByRole("button", { name: "View" })).toBeFocused();
  await ui.press("Delete");
  await ui.save();
  await expect(page.getByText("No retained messages found.")).toBeVisible();
});

test("a tenant token sees only its tenant, until it is revoked", async ({ page, ui, broker }) => {
  for (const name of ["acme", "globex"]) {
    await broker.api("POST", "/tenants", { name });
    await broker.api("POST", "/bans", { tenant: name, client_id: `${name}-meter` });
  }
  const { id, token } = await broker.api("POST", "/tokens", { tenant: "acme" });
  await ui.logIn(`${broker.consoleUrl}#/bans?tenant=globex`, token);
  await expect(ui.row("acme-meter")).toBeVisible();
  const pages = await page.getByRole("navigation").getByRole("link").allInnerTexts();
  expect(pages).not.toContain("Tenants");
  for (const name of pages) {
    await ui.open(name);
    await expect(page.getByRole("status")).toHaveCount(0);
    await expect(page.getByRole("alert")).toHaveCount(0);
    await expect(page.locator("body")).not.toContainText("globex");
  }
  await broker.api("DELETE", `/tokens/${id}`);
  await page.reload();
  await expect(page.getByLabel("API token")).toBeVisible();
});

test("a form keeps its input after a server error or a concurrent edit", async ({ page, ui, broker }) => {
  await page.clock.install();
  await ui.logIn(`${broker.consoleUrl}#/tenants`, broker.token());
  await expect(ui.row("default")).toContainText("Configuration file");
  await ui.press("New tenant");
  await ui.submit({ Name: "not valid", Description: "typed once" });
  await expect(ui.dialog.getByRole("alert")).toContainText("name");
  await ui.expectAccessible();
  await ui.save({ Name: "acme" });

  await ui.press("Edit", ui.row("typed once"));
  await broker.api("PATCH", "/tenants/acme", { description: "theirs" });
  // The table polls the new revision; the open form must not adopt it.
  await page.clock.fastForward(5000);
  await expect(ui.row("theirs")).toBeVisible();
  await ui.submit({ Description: "mine" });
  await expect(ui.dialog.getByRole("alert")).toContainText("Someone else changed this");
  await expect(ui.dialog.getByLabel("Description")).toHaveValue("mine");
  expect(await broker.api("GET", "/tenants/acme")).toMatchObject({ description: "theirs" });
});

test("axe finds nothing serious on any page", async ({ page, ui, broker }) => {
  const client = await broker.connect({ clientId: "meter" });
  await client.subscribeAsync("site/#");
  await client.publishAsync("site/state", "on", { qos: 1, retain: true });
  await broker.api("PUT", "/tenants/default/limits/connections", { value: 10 });
  await ui.logIn(broker.consoleUrl, broker.token());
  await ui.open("Overview");
  for (const name of await page.getByRole("navigation").getByRole("link").allInnerTexts()) {
    await ui.open(name);
    await ui.expectAccessible();
  }
  await ui.press("Use the dark theme");
  await ui.open("Tokens");
  await ui.expectAccessible();
});

test("drains an edge", async ({ ui, start }) => {
  const [route, leaf, firstNats, secondNats] = await freePorts(4);
  const first = await start(
    "first",
    `[cluster]
role = "core,edge"
max_bytes = "64MiB"
route_port = ${route}
leaf_port = ${leaf}
client_port = ${firstNats}`,
  );
  const second = await start(
    "second",
    `[cluster]
role = "edge"
join = ["127.0.0.1:${leaf}"]
client_port = ${secondNats}`,
  );
  const client = await second.connect({ clientId: "meter" });
  const reason = new Promise((resolve) => client.once("disconnect", (packet) => resolve(packet.reasonCode)));
  await ui.logIn(`${first.consoleUrl}#/cluster`, first.token());
  await ui.press("Drain", ui.row("second"));
  await ui.save();
  await expect(ui.row("second")).toContainText("Draining");
  expect(await reason).toBe(0x9c);
  await ui.expectAccessible();
  await ui.press("Resume");
  await ui.save();
  await expect(ui.row("second")).toContainText("Ready");
});
