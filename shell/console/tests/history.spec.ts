import { expect, type Route } from "@playwright/test";
import { Buckets } from "../src/pages/topics/Buckets";
import { test } from "./fixtures";
import { startTarget } from "./target";

const TENANT = "/tenants/default";
const STREAM = { settings: { filter: "site/#" } };

test("plots a reading in two steps, and another field in a third", async ({ page, ui, broker }) => {
  await broker.api("PUT", `${TENANT}/streams/site`, STREAM);
  const meter = await broker.connect({ clientId: "meter" });
  for (const celsius of [-3, 20, 21.125]) {
    const payload = JSON.stringify({ unit: "C", celsius, fan: { rpm: celsius * 8 } });
    await meter.publishAsync("site/boiler", payload, { qos: 1 });
  }
  await meter.publishAsync("site/level", "7.5", { qos: 1, retain: true });
  await ui.logIn(broker.consoleUrl, broker.token());

  await ui.expectSteps(2, async () => {
    await ui.open("Topics");
    await page.getByLabel("Topic or filter").fill("site/boiler");
  });
  await expect(page.getByRole("figure", { name: "celsius" })).toContainText("site/boiler21.125");
  await expect(ui.row("meter")).toHaveText([/\d:\d\d.*21\.125/, /:20,/, /:-3,/]);
  await expect(page.getByText("The history begins only at")).toBeVisible();
  await page.getByLabel("Field to plot").selectOption("fan.rpm");
  await expect(page.getByRole("figure", { name: "fan.rpm" })).toContainText("site/boiler169");
  await ui.expectAccessible();
  await Promise.all([page.waitForRequest(/since=7d/), page.getByLabel("Range").selectOption("Last week")]);

  await ui.open("Topics");
  await ui.press("site 2");
  await page.getByRole("link", { name: "History of site/level" }).click();
  await expect(page.getByRole("figure", { name: "Payload" })).toContainText("site/level7.5");
  await ui.tab("Retained messages");
  await expect(ui.row("site/level")).toContainText("Never");
});

test("buckets bound the points and keep the extremes and both ends", () => {
  const spikes: Record<number, number> = { 777: -50, 99_990: 900 };
  const buckets = new Buckets({ at: 0, value: 3 });
  for (let at = 1; at <= 100_000; at++) buckets.add({ at, value: spikes[at] ?? at % 7 });
  const times = buckets.points().map(({ at }) => at);
  expect(times.length).toBeLessThanOrEqual(1002);
  expect(times).toEqual(expect.arrayContaining([0, 777, 99_990, 100_000]));
});

test("plots a whole long range, and reports a read that ends early", async ({ page, ui, broker }) => {
  await broker.api("PUT", `${TENANT}/streams/site`, STREAM);
  const meter = await broker.connect({ clientId: "meter" });
  const spikes: Record<number, number> = { 30: -50, 10_450: 900, 10_500: 3.5 };
  let sent = 0;
  const publish = () => meter.publishAsync("site/count", `${spikes[++sent] ?? sent % 7}`, { qos: 1 });
  await Promise.all(
    Array.from({ length: 20 }, async () => {
      while (sent < 10_500) await publish();
    }),
  );
  await ui.logIn(`${broker.consoleUrl}#/topics?topic=site/count`, broker.token());
  const incomplete = page.getByText("This view is incomplete");
  await expect(page.getByText("Messages: 10,500")).toBeVisible();
  await expect(page.getByText("Minimum -50, maximum 900.")).toBeVisible();
  await expect(page.getByRole("figure")).toContainText("site/count3.5");
  await expect(page.locator('[data-label="Payload"]').first()).toHaveText("3.5");
  await expect(incomplete).toBeHidden();

  // Each read now waits at its second page.
  const held: Route[] = [];
  await page.route(/history.*after=/, (route) => void held.push(route));
  async function read(range: string) {
    const index = held.length;
    await page.getByLabel("Range").selectOption(range);
    await expect(page.getByText("Messages read so far: 1,000")).toBeVisible();
    await expect.poll(() => held.length).toBe(index + 1);
    return held[index];
  }
  const cancelled = await read("Last hour");
  const stopped = await read("Last day");
  await Promise.all([page.waitForResponse(/history/), cancelled.continue()]);
  await ui.press("Stop");
  await stopped.continue();
  await expect(page.getByText("Messages: 2,000")).toBeVisible();
  await expect(incomplete).toBeVisible();

  await (await read("Last week")).abort();
  await expect(page.getByText("The broker did not respond.")).toBeVisible();
  await expect(incomplete).toBeVisible();
  expect(held).toHaveLength(3);
});

test("offers a stream for a topic without one, then edits and deletes it", async ({ page, ui, broker }) => {
  await ui.logIn(broker.consoleUrl, broker.token());
  await ui.open("Topics");
  await page.getByLabel("Topic or filter").fill("site/#");
  await ui.press("Create a stream");
  await ui.save();
  await expect(page.getByText("No messages found in this range.")).toBeVisible();
  await (await broker.connect({})).publishAsync("site/door", "open", { qos: 1 });
  await ui.press("Refresh");
  await expect(ui.row("site/door")).toContainText("open");
  await expect(page.getByRole("figure")).toBeHidden();

  await ui.open("Streams");
  await ui.polled(expect(ui.row("site/#").locator('[data-label="Messages"]')).toHaveText("1"));
  await ui.press("New stream");
  await ui.submit({ Name: "doors", "Topic filter": "+/door" });
  await expect(ui.dialog.getByRole("alert")).toContainText("overlaps");
  await page.keyboard.press("Escape");
  await ui.press("Edit");
  await ui.submit({ "Keep for": "long" });
  await ui.expectFieldError("Keep for", /long/);
  await ui.save({ "Keep for": "2d" });
  await expect(ui.row("site/#")).toContainText("2d");
  await ui.expectAccessible();
  await ui.press("Delete");
  await ui.save();
  await expect(page.getByText("This tenant has no streams.")).toBeVisible();
});

test("rewinds a connector, and stops when cancelled", async ({ page, ui, broker, defer }) => {
  const target = await startTarget();
  defer(target.stop);
  await broker.api("PUT", `${TENANT}/streams/site`, STREAM);
  const meter = await broker.connect({ clientId: "meter" });
  for (const topic of ["site/first", "site/second"]) await meter.publishAsync(topic, "on", { qos: 1 });
  await broker.api("PUT", `${TENANT}/connectors/hook`, { settings: { url: [target.url], topics: ["site/#"] } });
  await ui.logIn(`${broker.consoleUrl}#/connectors`, broker.token());
  async function rewind() {
    await ui.press("hook");
    await ui.press("Rewind");
    await ui.submit({ "Rewind to": "earliest" });
  }
  await rewind();
  await ui.dismiss("Messages added to the backlog: 2");
  await expect.poll(() => target.requests.join()).toMatch(/site\/first.*site\/second/s);

  // The broker needs a second request only for a very large history.
  const cursors: (string | null)[] = [];
  let release = () => {};
  const released = new Promise<void>((resolve) => (release = resolve));
  await page.route("**/rewind?*", async (route) => {
    const step = cursors.push(new URL(route.request().url()).searchParams.get("after"));
    if (step === 3) await released;
    await route.fulfill({ json: { count: 10, next: `step-${step}`, incomplete: false } });
  });
  await rewind();
  await expect(ui.dialog.getByRole("status")).toHaveText("Messages added so far: 20");
  await ui.press("Cancel");
  // The list reloads once the rewind has ended.
  await Promise.all([page.waitForResponse("**/tenants?*"), release()]);
  expect(cursors).toEqual([null, "step-1", "step-2"]);
});
