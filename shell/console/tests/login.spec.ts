import { expect } from "@playwright/test";
import { test } from "./fixtures";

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

test("lists who is logged in, and ends one person's logins", async ({ page, request, ui, broker }) => {
  const password = "long enough";
  await broker.api("POST", "/tenants", { name: "acme" });
  await broker.api("POST", "/operators", { name: "ada", role: "admin", password });
  await broker.api("POST", "/operators", { tenant: "acme", name: "bob", role: "viewer", password });
  await expect(await request.post(`${broker.url}/api/v1/login`, { data: { name: "acme:bob", password } })).toBeOK();
  await page.goto(`${broker.consoleUrl}#/accounts?tenant=acme`);
  await ui.logInAs("ada", password);
  const logins = page.getByRole("region", { name: "Logged in" });
  await expect(logins.getByRole("cell")).toHaveText([
    "acme:bob",
    "Password",
    "acme",
    "viewer",
    "1",
    /\d:\d\d/,
    "End logins",
  ]);
  await ui.press("End logins");
  await ui.save();
  await expect(page.getByText("Nobody is logged in to tenant acme.")).toBeVisible();
  expect((await request.get(`${broker.url}/api/v1/scope`)).status()).toBe(401);

  await page.getByLabel("Current tenant").selectOption("All tenants");
  await ui.press("End logins");
  await expect(ui.dialog).toContainText("your own login");
  await ui.submit();
  await expect(page.getByRole("button", { name: "Log in" })).toBeVisible();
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
