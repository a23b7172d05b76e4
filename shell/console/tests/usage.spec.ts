import { readFileSync } from "node:fs";
import { expect } from "@playwright/test";
import { test } from "./fixtures";

test("usage is listed by tenant and by hour, and downloads as CSV", async ({ page, ui, start }) => {
  const broker = await start("usage", '[usage]\nsave_interval = "1s"');
  const client = await broker.connect({});
  for (const payload of ["a", "b", "c"]) await client.publishAsync("t", payload, { qos: 1, retain: true });
  await expect.poll(async () => (await broker.api("GET", "/usage?period=total")).items[0]?.messages_in).toBe(3);
  await ui.logIn(broker.consoleUrl, broker.token());

  await ui.open("Usage");
  await expect(ui.row("default")).toContainText("3 messages");
  await expect(ui.row("default")).toContainText("Incomplete");
  const download = page.waitForEvent("download");
  await ui.press("Export CSV");
  expect(readFileSync(await (await download).path(), "utf8")).toMatch(/^from,.*\r\n.*,default,,false,false,1,\d+,3,0,/);

  await page.getByLabel("Rows").selectOption("Every hour");
  await expect(page.getByRole("columnheader", { name: "Hour" })).toBeVisible();
  await page.getByLabel("Last day").fill("2001-01-01");
  await expect(page.getByText("is not before to")).toBeVisible();

  await page.getByLabel("First day").fill("2000-12-24");
  await page.getByLabel("Current tenant").selectOption("default");
  await page.reload();
  await expect(page.getByLabel("First day")).toHaveValue("2000-12-24");
  await expect(page.getByLabel("Last day")).toHaveValue("2001-01-01");
  await expect(page.getByLabel("Rows")).toHaveValue("hour");
});

test("the overview charts a day or a week of usage, for all tenants or one", async ({ page, ui, start }) => {
  const broker = await start("usage", '[usage]\nsave_interval = "1s"');
  await broker.api("POST", "/tenants", { name: "acme" });
  const client = await broker.connect({});
  for (const payload of ["a", "b", "c"]) await client.publishAsync("t", payload, { qos: 1 });
  const total = async () => (await broker.api("GET", "/usage?period=total&tenant=default")).items[0]?.messages_in;
  await expect.poll(total).toBe(3);
  await ui.logIn(broker.consoleUrl, broker.token());

  const chart = page.getByRole("figure", { name: "Messages per hour" });
  await page.getByLabel("Range").selectOption("Last 24 hours");
  await expect(chart).toContainText("Received3");
  await ui.expectAccessible();
  await page.getByLabel("Current tenant").selectOption("acme");
  await page.getByLabel("Range").selectOption("Last 7 days");
  await expect(chart).toContainText("Received0");
});
