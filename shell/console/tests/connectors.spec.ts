import { expect } from "@playwright/test";
import { freePorts } from "../scripts/broker.js";
import { test } from "./fixtures";
import { startTarget } from "./target";

const HOOK = "/tenants/default/connectors/hook";

test("creates, tests, pauses and deletes a webhook", async ({ page, ui, broker, defer }) => {
  const target = await startTarget();
  defer(target.stop);
  const cell = (heading: string) => ui.row("hook").locator(`[data-label="${heading}"]`);
  await ui.logIn(`${broker.consoleUrl}#/connectors`, broker.token());
  await ui.activateByKeyboard(page.getByRole("button", { name: "New connector" }));
  await ui.dialog.getByRole("textbox", { name: "Name", exact: true }).fill("hook");
  await ui.submit({ URLs: target.url, Routes: "site/#/x" });
  await ui.expectFieldError("URLs", /mqtt:\/\//);
  await ui.dialog.getByLabel("Type").selectOption("Webhook");
  await ui.submit({ "Bearer token": "s3cret" });
  await ui.expectFieldError("Routes", /site\/#\/x/);

  // An error in the collapsed section opens it.
  const advanced = ui.dialog.getByText("Advanced");
  await ui.activateByKeyboard(advanced);
  await ui.dialog.getByLabel("Timeout").fill("soon");
  await advanced.click();
  await ui.submit({ Routes: "site/#" });
  await ui.expectFieldError("Timeout", /soon/);
  await ui.expectAccessible();
  await ui.save({ Timeout: "5s" });
  expect((await broker.api("GET", HOOK)).settings).toEqual({
    url: [target.url],
    topics: ["site/#"],
    token: "********",
    timeout: "5s",
  });

  await ui.press("Test");
  await ui.dismiss("Connected to 127.0.0.1");
  const client = await broker.connect({ clientId: "meter" });
  await client.publishAsync("site/first", "on", { qos: 1 });
  await ui.polled(expect(cell("Delivered")).toHaveText("1"));
  expect(target.requests).toEqual([expect.stringMatching(/^Bearer s3cret .*site\/first/)]);

  await ui.press("Disable");
  await ui.save();
  await ui.polled(expect(cell("State")).toHaveText(/Disabled.*single/));
  await client.publishAsync("site/second", "on", { qos: 1 });
  await ui.polled(expect(cell("Backlog")).toHaveText(/^1oldest/));
  await ui.press("Edit");
  await expect(ui.dialog.getByLabel("Bearer token")).toHaveValue("********");
  await ui.submit({ URLs: `${target.url}/moved` });
  await ui.expectFieldError("Bearer token", /not reused/);
  await ui.save({ URLs: target.url, Routes: "site/#\nplant/#" });
  await ui.press("Enable");
  await ui.save();
  await expect.poll(() => target.requests[1]).toMatch(/^Bearer s3cret .*site\/second/);

  await ui.press("Delete");
  await expect(ui.dialog).toContainText("backlog is deleted");
  await ui.save();
  await expect(page.getByText("This tenant has no connectors.")).toBeVisible();
});

test("lists dead letters, sends them again and deletes them", async ({ page, ui, broker, defer }) => {
  let status = 422;
  const target = await startTarget(() => status);
  defer(target.stop);
  await broker.api("PUT", HOOK, { settings: { url: [target.url], topics: ["site/#"], format: "raw" } });
  const client = await broker.connect({ clientId: "meter" });
  await client.publishAsync("site/first", "21.5 C", { qos: 1 });
  await broker.api("POST", "/operators", { name: "vic", role: "operator", password: "only looking" });
  await page.goto(`${broker.consoleUrl}#/connectors`);
  await ui.logInAs("vic", "only looking");
  await ui.polled(expect(ui.row("hook")).toContainText(/Target rejects all.*1 stored/));
  await page.getByRole("link", { name: "View dead letters of hook" }).click();
  const cells = ui.row("site/first").getByRole("cell");
  await expect(cells).toHaveText([/\d:\d\d/, "site/first", /^meter.*\d:\d\d/, /422/, "6 B", "21.5 C", "View"]);
  await expect(page.getByText("1 in total")).toBeVisible();
  await expect(page.getByRole("main").getByRole("button")).toHaveText(["View"]);
  await broker.api("PATCH", "/operators/vic", { role: "admin" });
  await page.reload();
  await expect(cells.first()).toBeVisible();
  await ui.expectAccessible();

  status = 200;
  target.requests.length = 0;
  await ui.press("Send all again");
  await ui.submit();
  await ui.dismiss("Messages returned to the backlog: 1");
  await expect.poll(() => target.requests).toEqual([expect.stringContaining("21.5 C")]);
  await ui.polled(expect(page.getByText("This connector has no dead letters.")).toBeVisible());

  // A dead letter that arrives during the confirmation is not deleted.
  status = 422;
  await client.publishAsync("site/second", "on", { qos: 1 });
  await ui.polled(ui.press("Delete all"));
  await expect(ui.dialog).toContainText("Delete 1 dead letter?");
  await client.publishAsync("site/third", "on", { qos: 1 });
  await expect.poll(() => broker.api("GET", `${HOOK}/dead-letters`)).toMatchObject({ total: 2 });
  await ui.submit();
  await ui.dismiss("Messages deleted: 1");
  await expect(ui.row("site/")).toHaveText([/site\/third/]);

  // A row's actions leave the older dead letter in place.
  await client.publishAsync("site/fourth", "unwanted", { qos: 1 });
  await client.publishAsync("site/fifth", "resent", { qos: 1 });
  await ui.polled(expect(ui.row("site/")).toHaveCount(3));
  status = 200;
  target.requests.length = 0;
  await ui.press("Delete", ui.row("site/fourth"));
  await ui.save();
  await ui.press("Send again", ui.row("site/fifth"));
  await ui.save();
  await expect.poll(() => target.requests).toEqual([expect.stringContaining("resent")]);
  await expect(ui.row("site/")).toHaveText([/site\/third/]);
  await ui.open("Connectors");
  await ui.polled(expect(ui.row("hook")).toContainText(/Connected.*1 stored/));
});

test("shows the messages of a failing topic as waiting", async ({ ui, broker, defer }) => {
  let status = 500;
  const target = await startTarget((body) => (body.includes("site/bad") ? status : 200));
  defer(target.stop);
  await broker.api("PUT", HOOK, { settings: { url: [target.url], topics: ["site/#"], retry_max: "1s" } });
  await ui.logIn(`${broker.consoleUrl}#/connectors`, broker.token());
  const client = await broker.connect({ clientId: "meter" });
  await client.publishAsync("site/bad", "on", { qos: 1 });
  // Without other deliveries, the failure would count as an outage.
  const traffic = setInterval(() => client.publish("site/good", "on", { qos: 1 }), 200);
  defer(() => clearInterval(traffic));
  await ui.polled(expect(ui.row("hook")).toContainText(/Topics failing.*1 waiting/));
  status = 200;
  await ui.polled(expect(ui.row("hook")).toContainText("Connected"));
});

test("warns about colliding message IDs", async ({ ui, broker }) => {
  const [port] = await freePorts(1);
  const settings = { url: [`postgres://127.0.0.1:${port}/iot`], username: "mast", topics: ["a/#"] };
  await broker.api("PUT", HOOK, { settings });
  await broker.api("PUT", "/tenants/default/connectors/copy", { settings });
  await ui.logIn(`${broker.consoleUrl}#/connectors`, broker.token());
  await ui.press("Edit", ui.row("copy"));
  await ui.submit({ Routes: "a/b" });
  await ui.dismiss("hook sends the same message IDs");
});

test("marks a connector as stalled until it delivers again", async ({ ui, broker, defer }) => {
  let status = 503;
  const target = await startTarget(() => status);
  defer(target.stop);
  await broker.api("PUT", HOOK, {
    settings: { url: [target.url], topics: ["site/#"], timeout: "1s", retry_max: "1s" },
  });
  const client = await broker.connect({ clientId: "meter" });
  await client.publishAsync("site/first", "on", { qos: 1 });
  await expect.poll(() => broker.api("GET", HOOK)).toMatchObject({ stalled_since: expect.any(Number) });
  await ui.logIn(`${broker.consoleUrl}#/connectors`, broker.token());
  const state = ui.row("hook").locator('[data-label="State"]');
  await expect(state).toHaveText(/^Stalledfor \d+\ss/);
  await ui.press("hook");
  await ui.dismiss("Stalled since");
  status = 200;
  await ui.polled(expect(state).toHaveText(/^Connected/));
});

test("sets and removes a webhook's OAuth and delivery settings", async ({ ui, broker }) => {
  const [port] = await freePorts(1);
  const origin = `https://127.0.0.1:${port}`;
  const initial = { url: [`${origin}/events`], topics: ["site/#"], enabled: false };
  const delivery = { rate: 50, keep_dead_letters: false, round_robin: true, use_proxy: false };
  async function edit(): Promise<void> {
    await ui.press("Edit");
    await ui.dialog.getByText("Advanced").click();
  }
  await broker.api("PUT", HOOK, { settings: initial });
  await ui.logIn(`${broker.consoleUrl}#/connectors`, broker.token());
  await edit();
  await ui.dialog.getByLabel("Client authentication").selectOption("body");
  for (const label of ["Keep dead letters", "Stay with any address", "HTTPS_PROXY"])
    await ui.dialog.getByLabel(label).click();
  await ui.save({
    "Token URL": `${origin}/token`,
    "Client ID": "mast",
    "Client secret": "s3cret",
    Scopes: "read write",
    Audience: "events",
    "Messages per second": "50",
  });
  expect((await broker.api("GET", HOOK)).settings).toEqual({
    ...initial,
    ...delivery,
    oauth_token_url: `${origin}/token`,
    oauth_auth: "body",
    oauth_client_id: "mast",
    oauth_client_secret: "********",
    oauth_scope: "read write",
    oauth_audience: "events",
  });

  await edit();
  await ui.submit({ "Certificate exceptions": "pinned, v1" });
  await ui.expectFieldError("Client secret", /not reused/);
  await ui.dialog.getByLabel("Client authentication").selectOption("basic");
  await ui.save({ "Token URL": "", "Client ID": "", "Client secret": "", Scopes: "", Audience: "" });
  expect((await broker.api("GET", HOOK)).settings).toEqual({ ...initial, ...delivery, tls_allow: ["pinned", "v1"] });
});

test("does not overwrite a connector that someone else created or changed", async ({ ui, broker }) => {
  const [port] = await freePorts(1);
  const settings = { url: [`mqtt://127.0.0.1:${port}`], topics: ["a/#"], username: "u", password: "p", enabled: false };
  await broker.api("PUT", HOOK, { settings });
  await ui.logIn(`${broker.consoleUrl}#/connectors`, broker.token());
  await ui.press("New connector");
  await ui.dialog.getByRole("textbox", { name: "Name", exact: true }).fill("hook");
  await ui.submit({ URLs: `mqtt://127.0.0.1:${port}`, Routes: "b/#" });
  await ui.expectFieldError("Name", /already exists/);
  await ui.press("Cancel");

  await ui.press("Edit");
  await ui.save({ "User name": "", Password: "" });
  expect((await broker.api("GET", HOOK)).settings).not.toHaveProperty("password");
  await ui.press("Edit");
  await broker.api("PATCH", HOOK, { settings: { topics: ["theirs/#"] } });
  await ui.submit({ Routes: "mine/#" });
  await expect(ui.dialog.getByRole("alert")).toContainText("Someone else changed this");
  await expect(ui.dialog.getByLabel("Routes")).toHaveValue("mine/#");
});

test("offers only the connector actions that the role and the file permit", async ({ page, ui, start }) => {
  const [port] = await freePorts(1);
  const url = [`nats://127.0.0.1:${port}`];
  const broker = await start("single", `[tenant.default.connector.fixed]\nurl = ["${url}"]\ntopics = ["a/#"]`);
  await broker.api("PUT", HOOK, { settings: { url, topics: ["b/#"] } });
  await broker.api("POST", "/operators", { name: "vic", role: "viewer", password: "only looking" });
  await page.goto(`${broker.consoleUrl}#/connectors`);
  await ui.logInAs("vic", "only looking");
  await ui.polled(expect(ui.row("fixed")).toContainText(/Retrying.*refused.*Configuration file/));
  await ui.press("fixed");
  await ui.dismiss("Routestopicsa/#");

  const buttons = page.getByRole("main").getByRole("button");
  await expect(buttons).toHaveText(["fixed", "hook"]);
  await broker.api("PATCH", "/operators/vic", { role: "operator" });
  await page.reload();
  await expect(buttons).toHaveText(["fixed", "Test", "hook", "Test"]);
  await ui.press("Test", ui.row("fixed"));
  await ui.dismiss("Cannot connect");
  await broker.api("PATCH", "/operators/vic", { role: "admin" });
  await page.reload();
  await expect(buttons).toHaveText(["New connector", "fixed", "Test", "hook", "Test", "Edit", "Disable", "Delete"]);
  await ui.press("Use the dark theme");
  await ui.expectAccessible();
});

test("creates an alarm webhook for a chat in the chosen tenant, and tests it", async ({ page, ui, broker, defer }) => {
  const target = await startTarget();
  defer(target.stop);
  await broker.api("POST", "/tenants", { name: "ops" });
  await ui.logIn(broker.consoleUrl, broker.token());
  await ui.expectSteps(4, async () => {
    await ui.open("Alarms");
    await ui.press("Send alarms to a chat or webhook");
    // This URL is only typed, never submitted.
    await ui.fill({ URL: "https://hooks.slack.com/services/KEY" });
    await expect(ui.dialog.getByLabel("Service")).toHaveValue("slack");
    await ui.dialog.getByLabel("Service").selectOption("Discord");
    await ui.dialog.getByLabel("Tenant").selectOption("ops");
    await ui.submit({ URL: target.url.replace("http", "mqtt") });
    await ui.expectFieldError("URL", /must start with http/);
    await ui.submit({ URL: target.url });
  });
  await expect(ui.dialog.getByRole("alert")).toContainText([/alarms\.tenant/]);
  await ui.press("Send a test message", ui.dialog);
  await ui.dismiss("Sent a test message");
  expect(target.requests).toEqual([expect.stringContaining('"content":')]);
  await page.getByLabel("Current tenant").selectOption("ops");
  await expect(page.getByRole("region", { name: "Destinations" })).toContainText("alarms");
  const { settings } = await broker.api("GET", "/tenants/ops/connectors/alarms");
  expect(settings).toEqual({ url: [target.url], format: "discord", topics: ["$SYS-alarms"] });
});
