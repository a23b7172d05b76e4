import { expect } from "@playwright/test";
import type { MqttClient } from "mqtt";
import { test } from "./fixtures";

const TENANT = "/tenants/acme";
const login = (clientId: string, password = "first") => ({ clientId, username: "acme:pumps", password });

test.beforeEach(async ({ ui, broker }) => {
  await broker.api("POST", "/tenants", { name: "acme" });
  await broker.api("POST", `${TENANT}/users`, { name: "pumps", password: "first" });
  await ui.logIn(`${broker.consoleUrl}#/overview?tenant=acme`, broker.token());
});

test("rotates a password in three steps, follows the clients and finishes in four", async ({ page, ui, broker }) => {
  const hoursLeft = async () =>
    ((await broker.api("GET", `${TENANT}/rotations`)).rotations[0].until - Date.now()) / 3_600_000;
  await broker.connect(login("pump-1"));
  await ui.expectSteps(3, async () => {
    await ui.open("Users");
    await ui.press("Rotate");
    await ui.dialog.getByLabel("Old password expires").selectOption("In 1 day");
    await ui.save({ "New password": "second" });
  });
  await expect(ui.row("pump-1")).toContainText("Old");
  expect(await hoursLeft()).toBeCloseTo(24, 0);

  await broker.connect(login("pump-2"));
  await broker.connect(login("pump-3", "second"));
  await ui.press("Refresh");
  await expect(ui.row("pump-")).toHaveText([/pump-2.*Old/, /pump-1.*Old/, /pump-3.*New/]);
  await ui.expectAccessible();
  await ui.press("Change deadline");
  await ui.save();
  expect(await hoursLeft()).toBeCloseTo(7 * 24, 0);

  await ui.expectSteps(4, async () => {
    await ui.open("Users");
    await expect(ui.row("pumps")).toContainText(["Enabled"]);
    await ui.tab("Password rotations");
    await ui.press("Finish");
    await expect(ui.dialog).toContainText("Clients that still use it: 2.");
    await ui.save();
  });
  await expect(page.getByText("No rotation is in progress.")).toBeVisible();
  await expect(broker.connect(login("pump-4"))).rejects.toThrow();
  await broker.connect(login("pump-4", "second"));
});

test("finds a device of any tenant and revokes it and its user in four steps", async ({ page, ui, broker }) => {
  const pump = await broker.connect(login("pump-1"));
  await broker.connect({ clientId: "pump-1" });
  await page.getByLabel("Current tenant").selectOption("All tenants");
  await ui.expectSteps(4, async () => {
    await ui.open("Clients");
    await page.getByLabel("Client ID or user").fill("pumps");
    await expect(ui.row("pump-1")).toHaveCount(1);
    await ui.press("Revoke", ui.row("acme"));
    await expect(ui.dialog).toContainText("Revoke pump-1 in acme?");
    await ui.submit({ Reason: "stolen" });
  });
  await ui.dialog.getByRole("link", { name: "Bans" }).click();
  await expect(ui.row("stolen")).toHaveCount(2);
  await expect.poll(() => pump.connected).toBe(false);
  await expect(broker.connect(login("another"))).rejects.toThrow("Banned");
});

test("offers both choices when a revoked device shares its user", async ({ page, ui, broker }) => {
  await broker.connect(login("pump-1"));
  await broker.connect(login("pump-2"));
  await ui.expectSteps(4, async () => {
    await ui.open("Clients");
    await page.getByRole("link", { name: "pump-1" }).click();
    await expect(page.getByRole("button", { name: "Disconnect" })).toBeVisible();
    await ui.press("Revoke");
    await ui.dialog.getByLabel("Ban only this client ID").check();
    await ui.submit();
  });
  await ui.dismiss("no user was banned");
  await expect(broker.connect(login("pump-1"))).rejects.toThrow("Banned");
  await broker.connect(login("pump-3"));
});

test("revokes in four steps when only the broker finds that the user is shared", async ({ page, ui, broker }) => {
  await broker.connect(login("pump-1"));
  let other: MqttClient;
  await ui.expectSteps(4, async () => {
    await ui.open("Clients");
    await Promise.all([page.waitForResponse(/user=pumps/), ui.press("Revoke")]);
    other = await broker.connect(login("pump-2"));
    await ui.submit();
    await expect(ui.dialog.getByRole("alert")).toContainText("nothing was revoked");
    await ui.dialog.getByLabel("Ban the user and all its clients").check();
    await ui.submit();
  });
  await ui.dismiss("User pumps is banned");
  await expect.poll(() => other.connected).toBe(false);
});

test("suspends a tenant in three steps, keeps it selectable and resumes it", async ({ page, ui, broker }) => {
  const selector = page.getByLabel("Current tenant");
  await selector.selectOption("All tenants");
  await ui.expectSteps(3, async () => {
    await ui.open("Tenants");
    await ui.press("Suspend", ui.row("acme"));
    await ui.save({ Reason: "unpaid" });
  });
  await expect(ui.row("acme")).toContainText("Suspended");
  await expect(broker.connect(login("pump-1"))).rejects.toThrow();
  await selector.selectOption({ label: "acme (suspended)" });
  await expect(page.getByRole("note")).toContainText("acme is suspended");
  await ui.expectAccessible();
  await ui.open("Bans");
  await expect(ui.row("unpaid").getByRole("button")).toHaveText(["Resume"]);

  await ui.expectSteps(3, async () => {
    await ui.open("Tenants");
    await ui.press("Resume", ui.row("acme"));
    await ui.save();
  });
  await expect(page.getByRole("note")).toBeHidden();
  await broker.connect(login("pump-1"));
});

test("offers no changes to the admin of a suspended tenant", async ({ page, ui, broker }) => {
  await broker.api("POST", "/operators", { tenant: "acme", name: "ada", role: "admin", password: "long enough" });
  await broker.api("PUT", `${TENANT}/suspension`, {});
  await ui.press("Log out");
  await expect(page.getByRole("button", { name: "Log in" })).toBeVisible();
  await page.reload();
  await ui.logInAs("acme:ada", "long enough");
  await ui.open("Users");
  await expect(ui.row("pumps")).toBeVisible();
  await expect(page.getByRole("note")).toContainText("acme is suspended");
  await expect(page.getByRole("main").getByRole("button")).toHaveText([]);
});

test("erases a device from its page in four steps", async ({ page, ui, broker }) => {
  await broker.api("PUT", `${TENANT}/streams/site`, { settings: { filter: "site/#" } });
  for (const name of ["pump-1", "pump-2"]) {
    const pump = await broker.connect(login(name));
    for (const flow of ["3", "4"]) await pump.publishAsync(`site/${name}`, flow, { qos: 1, retain: true });
  }
  await ui.expectSteps(4, async () => {
    await ui.open("Clients");
    await page.getByRole("link", { name: "pump-1" }).click();
    await expect(page.getByRole("heading", { level: 1 })).toHaveText("pump-1");
    await ui.press("Erase");
    await expect(ui.dialog.getByRole("definition")).toHaveText(["Yes", "1", "2"]);
    expect((await broker.api("GET", `${TENANT}/retained`)).items).toHaveLength(2);
    await ui.press("Erase permanently");
  });
  await expect(ui.dialog).toContainText(/within 2 minutes.*Not erased.*backups/);
  await ui.expectAccessible();
  expect(await broker.api("GET", `${TENANT}/retained`)).toMatchObject({ items: [{ topic: "site/pump-2" }] });
  await ui.dialog.getByRole("link", { name: "Erasures" }).click();
  await expect(ui.row("pump-1")).toContainText(/Removing from disk|Finished/);
});

test("erases a listed device and its command topic in four steps", async ({ ui, broker }) => {
  const pump = await broker.connect(login("pump-1"));
  await pump.publishAsync("state", "on", { qos: 1, retain: true });
  const app = await broker.connect(login("app"));
  for (const topic of ["cmd/pump-1", "cmd/other"]) await app.publishAsync(topic, "on", { qos: 1, retain: true });
  await ui.expectSteps(4, async () => {
    await ui.open("Clients");
    await ui.press("Erase", ui.row("pump-1"));
    await ui.submit({ "Topic filter": "cmd/pump-1" });
    await expect(ui.dialog.getByRole("definition")).toHaveText(["Yes", "2", "0"]);
    await ui.press("Erase permanently");
  });
  await ui.dismiss("Data erased");
  expect(await broker.api("GET", `${TENANT}/retained`)).toMatchObject({ items: [{ topic: "cmd/other" }] });
});

test("erases by client ID and filter, but only after a preview", async ({ ui, broker }) => {
  for (const [client, topic] of [
    ["gone", "state"],
    ["app", "cmd/gone"],
    ["app", "cmd/other"],
  ]) {
    const publisher = await broker.connect(login(client));
    await publisher.publishAsync(topic, "on", { qos: 1, retain: true });
    await publisher.endAsync();
  }
  const counts = ui.dialog.getByRole("definition");
  await ui.open("Erasures");
  await ui.press("New erasure");
  await ui.submit();
  await ui.expectFieldError("Topic filter", /nothing to erase/);
  await ui.fill({ "Topic filter": "#" });
  await ui.dialog.getByLabel("all devices").check();
  await ui.submit();
  await expect(counts).toHaveText(["No", "3", "0"]);
  await ui.fill({ "Client ID": "gone", "Topic filter": "cmd/gone" });
  await expect(ui.dialog.getByRole("button", { name: "Erase permanently" })).toBeHidden();
  await ui.submit();
  await expect(counts).toHaveText(["No", "2", "0"]);
  await ui.press("Erase permanently");
  await ui.dismiss("Data erased");
  await expect(ui.row("cmd/gone")).toBeVisible();
  expect(await broker.api("GET", `${TENANT}/retained`)).toMatchObject({ items: [{ topic: "cmd/other" }] });
});
