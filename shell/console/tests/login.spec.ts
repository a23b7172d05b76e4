import { expect } from "@playwright/test";
import { test } from "./fixtures";
import { CLIENT_SECRET, startProvider } from "./provider";
import { startProxy } from "./proxy";

test("creates the first account by keyboard and changes its password", async ({ page, context, ui, broker }) => {
  await ui.logIn(broker.consoleUrl, broker.token());
  await expect(page.getByText(`mast sub -h 127.0.0.1 -p ${broker.mqttPort}`)).toBeVisible();
  await ui.activateByKeyboard(page.getByRole("button", { name: "Create an admin account" }));
  await expect(ui.dialog.getByLabel("Name")).toBeFocused();
  await ui.typeAndSubmit("ada", "first secret", "first secret");
  await expect(ui.dialog).toBeHidden();
  await page.reload();
  await ui.activateByKeyboard(page.getByRole("link", { name: "ada · admin" }), "Shift+Tab");
  expect(await context.cookies()).toMatchObject([{ httpOnly: true, sameSite: "Strict" }]);
  await ui.expectEmptyStorage();

  await ui.activateByKeyboard(page.getByRole("button", { name: "Change password" }));
  await ui.submit({ Current: "mistyped", "New password": "second secret", Repeat: "second secret" });
  await ui.expectFieldError("Current", /wrong/);
  await ui.submit({ Current: "first secret" });
  await ui.dismiss("Password changed");
  await ui.expectAccessible();
  await ui.press("Log out");
  await expect(page.getByLabel("Password")).toBeVisible();
  await page.reload();
  await expect(page.getByRole("textbox", { name: "Name" })).toBeFocused();
  await ui.typeAndSubmit("ada", "first secret");
  await expect(page.getByRole("alert")).toContainText("wrong");
  await ui.expectAccessible();
  await ui.logInAs("ada", "second secret");
});

test("stays logged in after replacing the bootstrap token", async ({ page, ui, broker }) => {
  await ui.logIn(`${broker.consoleUrl}#/tokens`, broker.token());
  await expect(page.getByLabel("Current tenant")).toHaveValue("");
  await ui.press("New token");
  await ui.submit({ Description: "operations" });
  await ui.dismiss("replaces the bootstrap token");
  await page.reload();
  await expect(ui.row("operations")).toContainText(/All tenants.*admin/);
  await page.getByLabel("Current tenant").selectOption("default");
  await ui.press("New token");
  await expect(ui.dialog.getByLabel("Tenant")).toHaveValue("default");
});

test("says where the first token is after a wrong one", async ({ page, ui, broker }) => {
  await ui.logIn(broker.consoleUrl, "mistyped");
  await expect(page.getByRole("alert")).toContainText("bootstrap-token");
});

test("holds a token in memory if the login cannot be stored", async ({ page, ui, broker }) => {
  await page.route("**/api/v1/login", (route) => route.fulfill({ status: 503, json: { code: "store_unavailable" } }));
  await ui.logIn(`${broker.consoleUrl}#/listeners`, broker.token());
  await expect(ui.row("main")).toBeVisible();
  await ui.expectEmptyStorage();
  await page.reload();
  await expect(page.getByLabel("API token")).toBeVisible();
});

test("logs in through OIDC under a sub-path, then publishes and receives", async ({
  page,
  context,
  ui,
  start,
  defer,
}) => {
  const proxy = await startProxy();
  defer(proxy.stop);
  const provider = await startProvider(`${proxy.url}api/v1/oidc-callback`, { grace: ["plant"], guest: ["sales"] });
  defer(provider.stop);
  const broker = await start(
    "single",
    `public_url = "${proxy.url}"
[oidc]
issuer = "${provider.issuer}"
client_secret = "${CLIENT_SECRET}"
roles = ["plant=default:operator"]`,
  );
  proxy.target = broker.consoleUrl;
  async function signOn(button: string) {
    await context.clearCookies();
    await page.getByRole("link", { name: "Use single sign-on" }).click();
    await ui.press(button);
  }

  await page.goto(proxy.url);
  await signOn("Cancel");
  await expect(page.getByRole("alert")).toContainText("cancelled");
  await signOn("guest");
  await expect(page.getByRole("alert")).toContainText("None of your groups has a role");
  await signOn("grace");
  await expect(page.getByRole("link", { name: "grace · operator" })).toBeVisible();
  await expect(page).toHaveURL(proxy.url);

  const device = await broker.connect({ clientId: "pump" });
  await device.subscribeAsync("commands");
  device.on("message", (_topic, payload) => device.publish("replies", `done: ${payload}`));
  await ui.subscribe("replies");
  await page.getByLabel("Topic name").fill("commands");
  await page.getByLabel("Payload").fill("<b>start</b>");
  await ui.press("Publish");
  await expect(ui.row("replies")).toContainText("done: <b>start</b>");
  await ui.expectAccessible();
  for (let n = 1; n <= 150; n++) device.publish("replies", `reading ${n}`);
  await expect(ui.row("reading 150")).toBeVisible();
  await expect(ui.row("replies")).toHaveCount(100);
  expect(proxy.rejected).toEqual([]);
});

test("offers only what the role permits", async ({ page, ui, broker }) => {
  const client = await broker.connect({ clientId: "meter" });
  await client.publishAsync("state", "on", { qos: 1, retain: true });
  await broker.api("POST", "/tenants", { name: "acme" });
  await broker.api("POST", "/bans", { client_id: "noisy" });
  await ui.logIn(`${broker.consoleUrl}#/accounts`, broker.token());
  await ui.press("New account");
  await ui.dialog.getByLabel("Tenant").selectOption("All tenants");
  await ui.save({ Name: "vic", "New password": "only looking", Repeat: "only looking" });
  await ui.press("Log out");
  await ui.logInAs("vic", "only looking");

  const changes = page
    .getByRole("main")
    .getByRole("button")
    .filter({ hasNotText: /^(Refresh|Export CSV|View|Details|Connect|Subscribe|Pause|Clear)$/ });
  await ui.onEveryPage(async () => {
    await expect(changes).toHaveText([]);
    await expect(page.getByRole("alert").filter({ hasNotText: "space left" })).toHaveText([]);
  });
  await ui.subscribe("state");
  await expect(ui.row("state")).toContainText("Retained");
  await page.goto(`${broker.consoleUrl}#/clients?client=meter`);
  await ui.tab("Queue");
  await expect(changes).toHaveText([]);

  await broker.api("PATCH", "/operators/vic", { role: "operator" });
  await page.reload();
  await ui.tab("Queue");
  await expect(changes).toHaveText(["Disconnect", "Ban", "Revoke", "Purge"]);
  await ui.open("Users");
  await expect(changes).toHaveText([]);
});

test("a tenant's account sees only its tenant, until it is deleted", async ({ page, ui, broker }) => {
  for (const tenant of ["acme", "globex"]) {
    await broker.api("POST", "/tenants", { name: tenant });
    await broker.api("POST", "/bans", { tenant, client_id: `${tenant}-banned` });
    await broker.api("POST", "/operators", { tenant, name: "ada", role: "admin", password: "long enough" });
    await broker.api("POST", `/tenants/${tenant}/users`, { name: tenant, password: "secret" });
    const client = await broker.connect({ clientId: tenant, username: `${tenant}:${tenant}`, password: "secret" });
    await client.subscribeAsync(tenant);
    await client.publishAsync(tenant, "on", { qos: 1, retain: true });
  }
  await page.goto(`${broker.consoleUrl}#/bans?tenant=globex`);
  await ui.logInAs("acme:ada", "long enough");
  await expect(ui.row("acme-banned")).toBeVisible();
  await expect(page.getByRole("link", { name: "Tenants" })).toBeHidden();
  await ui.onEveryPage(async () => {
    await expect(page.getByRole("alert")).toHaveText([]);
    await expect(page.locator("body")).not.toContainText("globex");
  });
  await broker.api("DELETE", "/operators/acme:ada");
  await page.goto(`${broker.consoleUrl}#/users`);
  await expect(page.getByLabel("Password")).toBeVisible();
});
