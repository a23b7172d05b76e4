import { expect, type Page } from "@playwright/test";
import { startProxy } from "../proxy";
import { test } from "./fixtures";
import { PASSWORD } from "./Realm";

const ADMINS = "/mqtt-admins";

const signOnLink = (page: Page) => page.getByRole("link", { name: "Use single sign-on" });
const heading = (page: Page) => page.getByRole("heading", { level: 1 });
const expectLogin = (page: Page, login: string) => expect(page.getByRole("link", { name: login })).toBeVisible();

/** The status of an API request with the browser's cookie. */
const loginStatus = (page: Page) => page.evaluate(async () => (await fetch("api/v1/scope")).status);

/** Leaves the console, and expects Keycloak to ask for a password. */
async function startSignOn(page: Page) {
  await signOnLink(page).click();
  await expect(page.getByRole("button", { name: "Sign In" })).toBeVisible();
}

async function enterCredentials(page: Page, name: string) {
  await page.locator("#username").fill(name);
  await page.locator("#password").fill(PASSWORD);
  await page.getByRole("button", { name: "Sign In" }).click();
}

async function signOn(page: Page, name: string) {
  await startSignOn(page);
  await enterCredentials(page, name);
}

/** Signs on while Keycloak still has the session of another person. */
async function changeAccount(page: Page, name: string) {
  await startSignOn(page);
  await page.getByRole("button", { name: "Restart login" }).click();
  await enterCredentials(page, name);
}

test.describe("with groups", () => {
  test.beforeEach(async ({ guide, broker }) => {
    guide.setConsoleUrl(broker.consoleUrl);
    await guide.follow("Console", "Map groups");
  });

  test("a login stays ended when its entry returns to oidc.roles", async ({ page, broker, guide }) => {
    await page.goto(broker.consoleUrl);
    await signOn(page, "ann");
    await expectLogin(page, "ann · admin");
    await guide.run("mast reload");
    expect(await loginStatus(page)).toBe(200);
    await guide.reconfigure(ADMINS, "/others");
    expect(await loginStatus(page)).toBe(401);
    await guide.reconfigure("/others", ADMINS);
    expect(await loginStatus(page)).toBe(401);
  });

  test("ends one person's logins by command or in the console", async ({
    page,
    browser,
    ui,
    broker,
    realm,
    guide,
    defer,
  }) => {
    await realm.addUser("bob@plant", [ADMINS]);
    const leaver = await browser.newPage();
    defer(() => leaver.close());
    await leaver.goto(broker.consoleUrl);
    await signOn(leaver, "ann");
    await expectLogin(leaver, "ann · admin");
    await page.goto(broker.consoleUrl);
    await signOn(page, "bob@plant");
    await expectLogin(page, "bob@plant · admin");

    expect(await guide.follow("Remove a person")).toMatch(/oidc:ann.*oidc:bob@plant/s);
    expect(await loginStatus(leaver)).toBe(401);
    await leaver.reload();
    await signOn(leaver, "ann");
    await expect(leaver.getByText("Account is disabled")).toBeVisible();

    await ui.open("Accounts");
    await expect(ui.row("Single sign-on")).toHaveText([/^bob@plant.*All tenants.*admin/]);
    await ui.press("End logins");
    await ui.submit();
    await expect(signOnLink(page)).toBeVisible();
    expect(await broker.api("GET", "/console-logins")).toMatchObject({ items: [] });
    await startSignOn(page);
  });

  test("asks for a password after Log out, and lets the next person in", async ({
    page,
    context,
    ui,
    broker,
    realm,
  }) => {
    await realm.addUser("bob", [ADMINS]);
    await page.goto(broker.consoleUrl);
    await signOn(page, "ann");
    await ui.press("Log out");
    // An abandoned attempt must not use up the request for a password.
    await startSignOn(page);
    await page.goto(broker.consoleUrl);
    await changeAccount(page, "bob");
    await expectLogin(page, "bob · admin");

    // After a login that only expired, Keycloak's session is enough.
    await context.clearCookies({ name: "mast_login" });
    await page.reload();
    await signOnLink(page).click();
    await expectLogin(page, "bob · admin");
  });

  test("offers another account after one without a role, and keeps the linked page", async ({
    page,
    ui,
    broker,
    realm,
  }) => {
    await realm.api("POST", "/groups", { name: "sales" });
    await realm.addUser("guest", ["/sales"]);
    const link = `${broker.consoleUrl}#/users?tenant=default`;
    await page.goto(link);
    await signOn(page, "guest");
    await expect(page.getByRole("alert")).toContainText("role in this console");
    await changeAccount(page, "ann");
    await expectLogin(page, "ann · admin");
    await expect(heading(page)).toHaveText("Users");
    await expect(page).toHaveURL(link);
    await ui.expectEmptyStorage();
  });

  test("logins in two tabs both complete, each on its linked page", async ({ page, context, broker }) => {
    await page.goto(`${broker.consoleUrl}#/users`);
    await startSignOn(page);
    const second = await context.newPage();
    await second.goto(`${broker.consoleUrl}#/bans`);
    await startSignOn(second);

    // Keycloak continues in the second tab by itself. Tabs share the login, so only the URL would show a failure.
    await enterCredentials(page, "ann");
    await expect(heading(page)).toHaveText("Users");
    await expect(page).toHaveURL(`${broker.consoleUrl}#/users`);
    await expect(heading(second)).toHaveText("Bans");
    await expect(second).toHaveURL(`${broker.consoleUrl}#/bans`);
    expect(broker.log()).not.toContain("single sign-on failed");
  });

  test("the log names the missing claim if the client has no mapper", async ({ page, broker, realm }) => {
    const { id, protocolMappers } = await realm.client("mast-console");
    await realm.api("DELETE", `/clients/${id}/protocol-mappers/models/${protocolMappers[0].id}`);
    await page.goto(broker.consoleUrl);
    await signOn(page, "ann");
    await expect(page.getByRole("alert")).toContainText("role in this console");
    await expect.poll(broker.log).toMatch(/has no claim \\*"groups\\*"(?=.*oidc\.groups_claim)(?=.*mapper)/);
  });

  test("the log names oidc.scopes if Keycloak does not know a scope", async ({ page, broker, guide }) => {
    await guide.reconfigure("[oidc]", '[oidc]\nscopes = ["profile", "groups"]');
    await page.goto(broker.consoleUrl);
    await signOnLink(page).click();
    await expect.poll(broker.log).toMatch(/invalid_scope.*oidc\.scopes/);
    await expect(page.getByRole("alert")).toContainText("The broker's log has the details");
  });
});

test("a realm role grants a login, which opens the linked page", async ({ page, broker, guide }) => {
  guide.setConsoleUrl(broker.consoleUrl);
  await guide.follow("Console", "Map realm roles");
  await page.goto(`${broker.consoleUrl}#/users`);
  await signOn(page, "ann");
  await expectLogin(page, "ann · admin");
  await expect(heading(page)).toHaveText("Users");
  await page.goto(broker.consoleUrl);
  await expect(heading(page)).toHaveText("Overview");
});

test("signs on under a sub-path, then publishes and receives", async ({
  page,
  context,
  ui,
  broker,
  realm,
  guide,
  defer,
}) => {
  const proxy = await startProxy();
  defer(proxy.stop);
  proxy.target = broker.consoleUrl;
  guide.setConsoleUrl(proxy.url);
  await guide.follow("Console", "Map groups");
  await guide.reconfigure("=admin", "=default:operator");
  // Here the groups are only in the user info, and a consent page lets the person cancel.
  const [mapper] = (await realm.client("mast-console")).protocolMappers;
  Object.assign(mapper.config, { "id.token.claim": "false", "userinfo.token.claim": "true" });
  await realm.updateClient("mast-console", { consentRequired: true, protocolMappers: [mapper] });

  await page.goto(proxy.url);
  await signOn(page, "ann");
  await ui.press("No");
  await expect(page.getByRole("alert")).toContainText("cancelled");
  await context.clearCookies();
  await signOn(page, "ann");
  await ui.press("Yes");
  await expectLogin(page, "ann · operator");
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
