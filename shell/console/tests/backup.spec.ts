import { appendFileSync, mkdirSync, writeFileSync } from "node:fs";
import { expect } from "@playwright/test";
import { freePorts, runMast } from "../scripts/broker.js";
import { test } from "./fixtures";

const WITHOUT_PICKER = "window.showSaveFilePicker = undefined";
// A test cannot operate the native dialog, so it gets a file in the browser's private file system.
const WITH_PICKER = `window.showSaveFilePicker = async () =>
  (await navigator.storage.getDirectory()).getFileHandle("picked", { create: true })`;

test("downloads a backup in three steps", async ({ page, ui, broker }) => {
  await (await broker.connect({})).publishAsync("state", "x".repeat(200_000), { qos: 1, retain: true });
  await page.addInitScript(WITHOUT_PICKER);
  await ui.logIn(broker.consoleUrl, broker.token());
  await ui.open("Settings");
  await expect(page.getByText("No scheduled backups.")).toBeVisible();
  await ui.press("Download backup");
  await ui.expectAccessible();
  const [download] = await Promise.all([page.waitForEvent("download"), ui.submit()]);
  await ui.dismiss("Backup downloaded");
  expect(download.suggestedFilename()).toMatch(/^mast-.*\.backup$/);
  expect(runMast("restore", await download.path(), "--check")).toMatch(/retained messages: 1,/);
});

test("schedules backups and lists them", async ({ page, ui, broker }, testInfo) => {
  const directory = testInfo.outputPath("backups");
  mkdirSync(directory);
  await ui.logIn(broker.consoleUrl, broker.token());
  await ui.expectSteps(1, () => ui.open("Settings"));
  await ui.press("Schedule backups");
  await ui.submit({ Directory: directory });
  appendFileSync(broker.config, await ui.dialog.locator("pre").innerText());
  await ui.submit();
  await ui.dismiss("single reloaded");
  await ui.polled(expect(page.getByRole("region", { name: "Scheduled backups" })).toContainText(`${directory}/mast-`));
});

test("follows the alarm of a failed scheduled backup to its status", async ({ page, ui, start }, testInfo) => {
  const directory = testInfo.outputPath("backups");
  writeFileSync(directory, "not a directory");
  const broker = await start("single", `[backup]\ndir = "${directory}"`);
  await expect
    .poll(async () => (await broker.api("GET", "/alarms")).items)
    .toContainEqual(expect.objectContaining({ kind: "backup" }));
  await ui.logIn(broker.consoleUrl, broker.token());
  await page.getByRole("link", { name: "See settings" }).click();
  await expect(page.getByText("No scheduled backups.", { exact: true })).toBeVisible();
  await expect(page.getByRole("alert")).toContainText("the scheduled backup failed");
});

test("follows the alarm of a restored copy, and starts its connectors", async ({ page, ui, start }, testInfo) => {
  const original = await start("original");
  const [port] = await freePorts(1);
  const settings = { url: `http://127.0.0.1:${port}/`, topics: ["sensors/#"] };
  await original.api("PUT", "/tenants/default/connectors/hook", { settings });
  const file = testInfo.outputPath("whole.backup");
  const headers = { Authorization: `Bearer ${original.token()}` };
  const response = await fetch(`${original.url}/api/v1/backup`, { method: "POST", headers });
  writeFileSync(file, await response.bytes());
  const copy = await start("copy", "", file);

  await ui.logIn(copy.consoleUrl, original.token());
  await expect(page.getByRole("alert")).toContainText("Connectors are off, because this broker is a restored copy.");
  await page.getByRole("link", { name: "See all connectors" }).click();
  await expect(ui.row("hook")).toContainText("Disabled");
  await ui.expectAccessible();
  await ui.press("Start connectors");
  await ui.save();
  await expect(page.getByRole("button", { name: "Start connectors" })).toBeHidden();
  await ui.polled(expect(ui.row("hook")).not.toContainText("Disabled"));
});

test("streams the selected tenant's backup into a file", async ({ page, ui, broker }, testInfo) => {
  await broker.api("POST", "/tenants", { name: "acme" });
  await page.addInitScript(WITH_PICKER);
  await ui.logIn(`${broker.consoleUrl}#/settings?tenant=acme`, broker.token());
  await ui.press("Download backup");
  await ui.submit();
  await ui.dismiss("Backup downloaded");
  const bytes = await page.evaluate(async () => {
    const handle = await (await navigator.storage.getDirectory()).getFileHandle("picked");
    return [...new Uint8Array(await (await handle.getFile()).arrayBuffer())];
  });
  const file = testInfo.outputPath("acme.backup");
  writeFileSync(file, Buffer.from(bytes));
  expect(runMast("restore", file, "--check")).toMatch(/acme/);
});

test("reports a backup that fails after its response has started", async ({ page, ui, broker }) => {
  const END_FRAME_BYTES = 37;
  let ending = "";
  let downloads = 0;
  page.on("download", () => downloads++);
  await page.route("**/backup", async (route) => {
    const start = (await (await route.fetch()).body()).subarray(0, -END_FRAME_BYTES);
    await route.fulfill({ body: Buffer.concat([start, Buffer.from(ending)]) });
  });
  await page.addInitScript(WITHOUT_PICKER);
  await ui.logIn(`${broker.consoleUrl}#/settings`, broker.token());
  await ui.press("Download backup");
  await ui.submit();
  await expect(ui.dialog).toContainText("The backup failed: the download ended early");
  ending = "\x09\0\0\0\x09disk full";
  await ui.submit();
  await expect(ui.dialog).toContainText("The backup failed: disk full");
  expect(downloads).toBe(0);
});
