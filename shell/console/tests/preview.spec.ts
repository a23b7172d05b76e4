import { expect } from "@playwright/test";
import { freePorts } from "../scripts/broker.js";
import { test } from "./fixtures";
import { startTarget } from "./target";

const SINK = "/tenants/default/connectors/sink";

test("previews a stored connector for a viewer and counts filtered messages", async ({ page, ui, broker, defer }) => {
  const target = await startTarget();
  defer(target.stop);
  const mapping = { where: "payload.value > 0", fields: ["value=payload.value", "by=[client_id, username]"] };
  await broker.api("PUT", SINK, { settings: { url: [target.url], topics: ["site/#"], ...mapping } });
  const client = await broker.connect({ clientId: "meter" });
  await client.publishAsync("site/a", '{"value":0}', { qos: 1 });
  await broker.api("POST", "/operators", { name: "vic", role: "viewer", password: "only looking" });
  await page.goto(`${broker.consoleUrl}#/connectors`);
  await ui.logInAs("vic", "only looking");
  await expect(ui.row("sink")).toContainText("1 filtered");
  await ui.press("sink");
  await expect(ui.dialog).toContainText("Filtered by the condition1");

  await ui.tab("Preview");
  await ui.dialog.getByLabel("Publishing client").fill("meter");
  await ui.dialog.getByLabel("Publishing user").fill("ann");
  for (const [topic, payload, result] of [
    ["site/#", "", /topic name/],
    ["other", '{"value":1}', /Not selected.*No outbound route/],
    ["site/a", '{"value":0}', /Not selected.*condition is false/],
    ["site/a", "{}", /Would be rejected.*value/],
    ["site/a", '{"value":1}', /Would be sent.*site\/a/],
  ] as const) {
    await ui.dialog.getByLabel("Sample topic").fill(topic);
    await ui.dialog.getByLabel("Sample payload").fill(payload);
    await expect(ui.dialog.getByRole("alert")).toBeHidden();
    await ui.press("Show result");
    await expect(ui.dialog.getByRole("alert")).toHaveText(result);
  }
  await expect(ui.dialog).toContainText('{"value":1,"by":["meter","ann"]}');
  await ui.expectAccessible();
});

test("previews a webhook's unsaved settings without saving them", async ({ ui, broker }) => {
  const [port] = await freePorts(1);
  const settings = { url: [`http://127.0.0.1:${port}/write`], topics: ["site/#"], enabled: false };
  await broker.api("PUT", SINK, { settings });
  await ui.logIn(`${broker.consoleUrl}#/connectors`, broker.token());
  await ui.press("Edit");
  await ui.dialog.getByText("Advanced").click();
  await ui.dialog.getByLabel("Format").selectOption("influx");
  await ui.dialog.getByLabel("Measurement").fill("climate");
  await ui.dialog.getByLabel("Tags").fill("room=levels[1]");
  await ui.dialog.getByLabel("Condition").fill("payload.value >");
  await ui.dialog.getByText("Preview").click();
  await ui.dialog.getByLabel("Sample payload").fill('{"value":21.5}');
  await ui.dialog.getByLabel("Sample topic").fill("site/lab");
  await ui.press("Show result");
  await expect(ui.dialog.getByRole("alert")).toContainText(/where.*at position \d+/);

  await ui.dialog.getByLabel("Condition").fill("");
  await expect(ui.dialog.getByRole("alert")).toBeHidden();
  await ui.dialog.getByLabel("Sample topic").press("Enter");
  await expect(ui.dialog).toContainText("climate,room=lab value=21.5");
  expect((await broker.api("GET", SINK)).settings).toEqual(settings);
  await ui.save();
  const influx = { format: "influx", measurement: "climate", tags: ["room=levels[1]"] };
  expect((await broker.api("GET", SINK)).settings).toEqual({ ...settings, ...influx });
});

test("creates a PostgreSQL connector and offers its table", async ({ page, context, ui, broker }) => {
  const [port] = await freePorts(1);
  const url = `postgres://127.0.0.1:${port}/iot`;
  const columns = ["value=payload.value", "place=[levels[0], levels[1]]"];
  await context.grantPermissions(["clipboard-read", "clipboard-write"]);
  await ui.logIn(`${broker.consoleUrl}#/connectors`, broker.token());
  await ui.press("New connector");
  await ui.dialog.getByLabel("Type").selectOption("PostgreSQL");
  await expect(ui.dialog.getByLabel(/^(Fields|Format|Client events)/)).toHaveCount(0);
  await ui.dialog.getByText("Preview").click();
  await ui.fill({ URLs: url, Routes: "site/#", "User name": "mast", Table: "readings", Columns: columns.join("\n") });
  await ui.fill({ "Sample topic": "site/lab", "Sample payload": '{"value":21.5}' });
  await ui.press("Show result");
  await expect(ui.dialog).toContainText('"place":["site","lab"]');
  await expect(ui.dialog).toContainText(/CREATE TABLE "readings" .*"value" double precision, "place" jsonb/);
  await ui.expectAccessible();

  await ui.dialog.getByRole("textbox", { name: "Name", exact: true }).fill("sink");
  await expect(ui.dialog.getByLabel("Store QoS 0")).toBeChecked();
  await ui.dialog.getByLabel("Store QoS 0").uncheck();
  await ui.submit({ Condition: "payload.value >" });
  await ui.expectFieldError("Condition", /at position \d+/);
  await ui.save({ Condition: "payload.value > 0" });
  expect((await broker.api("GET", SINK)).settings).toEqual({
    url: [url],
    topics: ["site/#"],
    username: "mast",
    table: "readings",
    columns,
    where: "payload.value > 0",
    keep_qos0: false,
  });

  await ui.press("Edit");
  await ui.dialog.getByLabel("Store QoS 0").check();
  await ui.save({ Columns: "" });
  // A stored `true` would also queue the messages for offline clients.
  expect((await broker.api("GET", SINK)).settings).not.toHaveProperty("keep_qos0");
  await ui.press("sink");
  await ui.tab("Table");
  await ui.press("Copy");
  const { ddl } = await broker.api("GET", SINK);
  await expect(ui.dialog.getByRole("tabpanel")).toContainText(ddl);
  await expect.poll(() => page.evaluate(() => navigator.clipboard.readText())).toBe(ddl);
});
