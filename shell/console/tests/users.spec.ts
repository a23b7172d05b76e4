import { readFileSync, writeFileSync } from "node:fs";
import { expect, type Download } from "@playwright/test";
import { test } from "./fixtures";

async function rowsOf(download: Download): Promise<string[][]> {
  const lines = readFileSync(await download.path(), "utf8")
    .trim()
    .split(/\r?\n/);
  return lines.map((line) => line.split(","));
}

test("onboards a batch in three steps, then disables and deletes some", async ({ page, ui, broker }) => {
  await ui.logIn(broker.consoleUrl, broker.token());
  await ui.open("Users");
  await ui.press("Onboard devices");
  const [download] = await Promise.all([
    page.waitForEvent("download"),
    ui.submit({ "Name prefix": "pump-", Count: "400", "First number": "0800" }),
  ]);
  await ui.dismiss("Created 400 users.");
  const rows = await rowsOf(download);
  expect(rows).toHaveLength(401);
  const [username, password] = rows[202];
  expect(username).toBe("pump-1001");
  await expect(broker.connect({ username, password, clientId: "pump-1002" })).rejects.toMatchObject({ code: 0x85 });
  await broker.connect({ username, password, clientId: username });

  await page.getByLabel("Name, group or attribute").fill("pump-1");
  await expect(page.getByText("200 in total")).toBeVisible();
  await page.getByLabel("Select pump-1001").check();
  await ui.press("Disable selected");
  await ui.save();
  await expect(ui.row("Disabled")).toHaveText([/pump-1001/]);
  await expect(broker.connect({ username, password, clientId: username })).rejects.toThrow();

  // These take two requests.
  await page.getByLabel("Select this page").check();
  await ui.press("Select all pages");
  await expect(page.getByText("200 selected")).toBeVisible();
  await ui.press("Delete selected");
  await ui.save();
  await expect(page.getByText("No stored user matches.")).toBeVisible();
  expect(await broker.api("GET", "/tenants/default/users?limit=1")).toMatchObject({ total: 200 });
});

test("onboards the new names of a CSV file", async ({ page, ui, broker }) => {
  await broker.api("POST", "/tenants/default/users", { name: "old", password: "secret" });
  await broker.api("POST", "/tenants", { name: "acme" });
  await broker.api("POST", "/tenants/acme/users", { name: "new", password: "secret" });
  await ui.logIn(`${broker.consoleUrl}#/users`, broker.token());
  await ui.press("Onboard devices");
  await ui.dialog.getByLabel("Names from").selectOption("A CSV file");
  await ui.submit({ Rows: "name\nold\nnew" });
  await ui.expectFieldError("Rows", /row 2: .*already exists.*use "Skip existing users"/);
  await ui.dialog.getByLabel("Skip existing users").check();
  const [download] = await Promise.all([page.waitForEvent("download"), ui.submit()]);
  await expect(ui.dialog).toContainText("Created 1 user. Skipped 1");
  // Another tenant has this name, so the file's login already has the prefix.
  await ui.dismiss("logs in with the name exactly as the file has it");
  const [, [username, password], ...others] = await rowsOf(download);
  expect([username, others]).toEqual(["default:new", []]);
  await broker.connect({ username, password });
});

test("shows the users, rules and presence setting of files as locked", async ({ page, ui, start }, testInfo) => {
  const [passwords, acl] = [testInfo.outputPath("passwords"), testInfo.outputPath("acl")];
  const base64 = (bytes: number): string => Buffer.alloc(bytes).toString("base64");
  writeFileSync(passwords, `legacy:$7$101$${base64(12)}$${base64(64)}\n`, { mode: 0o600 });
  writeFileSync(acl, "user legacy\ntopic read plant/#\n", { mode: 0o600 });
  const broker = await start(
    "single",
    `[tenant.acme]
password_file = ${JSON.stringify(passwords)}
acl_file = ${JSON.stringify(acl)}
[tenant.acme.presence]
enabled = true
[[tenant.acme.rule]]
name = "no-secrets"
effect = "deny"
action = "publish"
topics = ["secret/#"]`,
  );
  await ui.logIn(`${broker.consoleUrl}#/users?tenant=acme`, broker.token());
  await expect(ui.row("legacy")).toContainText("Configuration file");
  await ui.open("Rules");
  await expect(ui.row("no-secrets")).toContainText("secret/#");
  await expect(page.getByText("topic read plant/#")).toBeVisible();
  await expect(page.getByRole("button", { name: "New rule" })).toBeHidden();
  await ui.open("Presence");
  await expect(page.getByRole("switch", { name: "presence" })).toBeChecked();
  await expect(page.getByRole("switch", { name: "presence" })).toBeDisabled();
});
