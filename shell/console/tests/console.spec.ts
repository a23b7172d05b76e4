import { expect } from "@playwright/test";
import { freePorts } from "../scripts/broker.js";
import { test } from "./fixtures";

const MARKUP = "<img src=x> a/b?c#d&%";

test("sets up a tenant, finds its client and explains refusals", async ({ page, ui, broker }) => {
  await ui.logIn(broker.consoleUrl, broker.token());
  await ui.open("Tenants");
  await ui.press("New tenant");
  await ui.save({ Name: "acme" });
  await page.getByLabel("Current tenant").selectOption("acme");
  await ui.open("Users");
  await ui.press("New user");
  await ui.dialog.getByLabel("Client type").selectOption("application");
  await ui.save({ Name: "pump", Password: "correct", Groups: "pumps" });
  await ui.open("Rules");
  await ui.press("New rule");
  await ui.save({ Name: "site-only", "Topic filters": "site/#", Groups: "pumps" });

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
  await page.getByLabel("User", { exact: true }).fill("pump");
  await ui.press("Test");
  await expect(page.getByRole("alert")).toContainText(/Allowed.*site-only/);
  await page.getByLabel("User", { exact: true }).fill("acme:pump");
  await expect(page.getByRole("alert")).toBeHidden();
  await ui.press("Test");
  await expect(page.getByRole("alert")).toContainText(/Allowed.*site-only/);
  await ui.expectAccessible();

  await ui.open("Clients");
  await expect(ui.row(MARKUP)).toContainText("application");
  await page.getByRole("link", { name: MARKUP }).click();
  await ui.tab("Subscriptions");
  await expect(ui.row("site/commands")).toBeVisible();
  await ui.expectAccessible();
  for (const action of ["Disconnect", "End session", "Ban"]) {
    await ui.press(action);
    await ui.save();
  }
  await ui.polled(expect(page.getByText("This client has no session.")).toBeVisible());
  expect(client.connected).toBe(false);
  await expect(broker.connect(login)).rejects.toThrow("Banned");
});

test("keeps a rule's action when editing it, and deletes all rules", async ({ page, ui, broker }) => {
  const rule = { name: "exact", effect: "allow", action: "subscribe-literal", topics: ["site/#"] };
  await broker.api("PUT", "/tenants/default/rules", { rules: [rule] });
  await broker.api("POST", "/tenants", { name: "acme" });
  await ui.logIn(`${broker.consoleUrl}#/rules`, broker.token());
  await expect(page.getByRole("note")).toContainText("one tenant at a time, now default");
  await ui.press("Edit");
  await ui.save({ Name: "renamed" });
  await expect(ui.row("renamed")).toContainText("subscribe-literal");
  await expect(page.getByText("Everything else")).toContainText("deny");
  await ui.press("Delete all rules");
  await ui.save();
  await expect(page.getByText("No stored rules.")).toBeVisible();
});

test("reads and deletes a retained message in the topic tree", async ({ page, ui, broker }) => {
  const client = await broker.connect({ clientId: "meter" });
  await client.publishAsync("site/state", '{"id":9007199254740993}', { qos: 1, retain: true });
  await ui.logIn(`${broker.consoleUrl}#/topics`, broker.token());
  await ui.activateByKeyboard(page.getByRole("button", { name: "site" }));
  await ui.press("View");
  await ui.tab("JSON");
  await expect(ui.dialog).toContainText('"id": 9007199254740993');
  await ui.tab("Hex");
  await expect(ui.dialog).toContainText("7b 22 69 64");
  await page.keyboard.press("Escape");
  await expect(page.getByRole("button", { name: "View" })).toBeFocused();
  await ui.press("Delete");
  await ui.save();
  await expect(page.getByRole("button", { name: "View" })).toBeHidden();
  expect(await broker.api("GET", "/tenants/default/retained")).toMatchObject({ items: [] });
});

test("imports a UTF-16 file only once all rows are valid", async ({ page, ui, broker }) => {
  await ui.logIn(`${broker.consoleUrl}#/users`, broker.token());
  await ui.press("Import CSV");
  const valid = "name\tpassword\tgroups\tenabled\nzoë\tsecret\tpumps;north\tyes\n";
  const upload = (buffer: Buffer) =>
    page.getByLabel("CSV file").setInputFiles({ name: "users.csv", mimeType: "text/csv", buffer });
  await upload(Buffer.from(valid, "latin1"));
  await expect(ui.dialog).toContainText("read as Windows-1252");
  await expect(page.getByLabel("Rows")).toHaveValue(/zoë/);
  await upload(Buffer.concat([Buffer.from(valid), Buffer.from(valid, "latin1")]));
  await expect(ui.dialog).toContainText("not UTF-8 or UTF-16");
  await upload(Buffer.from(`\uFEFF${valid}bob\tsecret\t\tperhaps\nzoë\tagain\n`, "utf16le"));
  await expect(page.getByLabel("Rows")).toHaveValue(/zoë/);
  await ui.submit();
  await ui.expectFieldError("Rows", /row 3: .*row 4: /);
  expect(await broker.api("GET", "/tenants/default/users")).toMatchObject({ items: [] });
  await ui.submit({ Rows: valid.replace("enabled", "notes") });
  await expect(ui.dialog).toContainText("Ignored columns: notes");
  await ui.dismiss("Created 1 user.");
  await expect(ui.row("zoë")).toContainText("pumps, north");
});

test("reloads the configuration and keeps any brand colour readable", async ({ page, ui, broker }) => {
  await ui.logIn(`${broker.consoleUrl}#/settings`, broker.token());
  await ui.press("Reload configuration");
  await ui.submit();
  await ui.dismiss("single reloaded");
  const buffer = Buffer.from('<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 2 2"><circle r="2"/></svg>');
  for (const [colorScheme, Colour] of [
    ["light", "#ffff00"],
    ["dark", "#000010"],
  ] as const) {
    await page.emulateMedia({ colorScheme });
    await ui.press("Edit branding");
    await page
      .getByLabel("Logo", { exact: true })
      .setInputFiles({ name: "logo.svg", mimeType: "image/svg+xml", buffer });
    await ui.save({ Name: "Acme IoT", Colour });
    await ui.expectAccessible();
  }
  await ui.press("Log out");
  await expect(page).toHaveTitle("Log in · Acme IoT");
  await expect(page.locator("img")).toBeVisible();
  await expect(page.getByRole("button", { name: "Log in" })).not.toHaveCSS("background-color", "rgb(59, 91, 219)");
});

test("a form keeps its input after a server error or a concurrent edit", async ({ page, ui, broker }) => {
  await page.clock.install();
  await ui.logIn(`${broker.consoleUrl}#/tenants`, broker.token());
  await expect(ui.row("default")).toContainText("Configuration file");
  await ui.press("New tenant");
  await ui.submit({ Name: "not valid", Description: "typed once" });
  await ui.expectFieldError("Name", /name/);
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
  const [closedPort] = await freePorts(1);
  const settings = { url: [`http://127.0.0.1:${closedPort}/`], topics: ["site/#"], enabled: false };
  await broker.api("PUT", "/tenants/default/connectors/hook", { settings });
  await broker.api("PUT", "/tenants/default/limits/connections", { value: 1 });
  await ui.logIn(broker.consoleUrl, broker.token());
  await expect(page.getByRole("alert")).toContainText([/Critical.*connections limit/]);
  await expect(page.locator("canvas")).toHaveCount(5);
  await ui.onEveryPage(async (name) => {
    await ui.expectAccessible();
    await page.setViewportSize({ width: 390, height: 844 });
    const overflows = (elements: Element[]) => elements.filter((box) => box.scrollWidth > box.clientWidth).length;
    await expect.poll(() => page.locator("html, .table").evaluateAll(overflows), `${name} at 390 px`).toBe(0);
    await page.setViewportSize({ width: 1280, height: 720 });
  });
  await ui.press("Use the dark theme");
  await ui.open("Overview");
  await ui.expectAccessible();
});

test("drains an edge", async ({ page, ui, start }) => {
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
  await ui.logIn(`${first.consoleUrl}#/clients`, first.token());
  await expect(ui.row("meter")).toContainText("Connected");
  await ui.open("Cluster");
  await expect(page.getByRole("region", { name: "Streams" })).toContainText("first");
  await ui.press("Drain", ui.row("second"));
  await ui.save();
  await ui.polled(expect(ui.row("second")).toContainText("Draining"));
  expect(await reason).toBe(0x9c);
  await ui.expectAccessible();
  await ui.press("Resume");
  await ui.save();
  await ui.polled(expect(ui.row("second")).toContainText("Ready"));
});
