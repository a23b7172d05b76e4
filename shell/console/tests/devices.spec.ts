import { expect } from "@playwright/test";
import { test } from "./fixtures";

test.use({ timezoneId: "Asia/Kolkata" });

test("finds why a clean-session device of any tenant is offline in three steps", async ({ page, ui, broker }) => {
  await broker.api("POST", "/tenants", { name: "acme" });
  await broker.api("POST", "/tenants/acme/users", { name: "pump", password: "correct" });
  const login = { clientId: "pump-7", username: "acme:pump", password: "correct" };
  await broker.connect({ clientId: "meter" });
  const pump = await broker.connect(login);
  for (const flow of ["3", "4"]) await pump.publishAsync("flow", flow, { qos: 1 });
  pump.stream.destroy();
  const lastEvent = async (): Promise<string> =>
    (await broker.api("GET", "/tenants/acme/devices/pump-7")).events[0]?.event;
  await expect.poll(lastEvent).toBe("disconnected");
  await ui.logIn(broker.consoleUrl, broker.token());

  await ui.open("Clients");
  await page.getByLabel("Client ID or user").fill("PUMP");
  await expect(ui.row("Offline").or(ui.row("Connected"))).toHaveText([/pump-7.*acme.*connection lost/]);
  await page.getByRole("link", { name: "pump-7" }).click();
  await expect(page.getByRole("note")).toContainText("Offline: connection lost");
  await expect(page.getByRole("definition").first()).toHaveText("2");
  await expect(page.locator('[data-label="Event"]')).toHaveText(["Disconnected", "Connected"]);
  const disconnected = await ui.row("Disconnected").locator("time").innerText();
  await expect(page.getByRole("region", { name: "Why do its messages" })).toContainText(`since ${disconnected}`);

  await expect(broker.connect({ ...login, password: "mistyped" })).rejects.toThrow();
  await expect.poll(lastEvent).toBe("refused");
  await ui.open("Why");
  await page.getByRole("link", { name: "pump-7" }).click();
  await expect(page.getByRole("note")).toContainText(/last login was refused.*wrong password/);
  await ui.expectAccessible();
  await page.getByRole("note").getByRole("link", { name: "See users" }).click();
  await expect(page.getByRole("searchbox")).toHaveValue("pump");
  await expect(ui.row("pump")).toContainText("Enabled");

  await ui.open("Clients");
  await page.getByLabel("Client ID, user or address").fill("pump");
  await expect(ui.row("pump-7")).toContainText("Refused");
});

test("finds the noisiest client and topic in one step", async ({ page, ui, broker }) => {
  const [chatty, bulky] = [await broker.connect({ clientId: "chatty" }), await broker.connect({ clientId: "bulky" })];
  for (let count = 0; count < 30; count++) await chatty.publishAsync("site/ticks", "1", { qos: 1 });
  for (let count = 0; count < 3; count++) await bulky.publishAsync("site/image", "x".repeat(50_000), { qos: 1 });
  await ui.logIn(broker.consoleUrl, broker.token());
  await expect
    .poll(() => broker.api("GET", "/busiest"))
    .toMatchObject({ clients: [{ client: "chatty" }, {}], topics: [{ topic: "site/ticks" }, {}] });

  await page.getByRole("link", { name: "Busiest" }).click();
  const ranking = page.getByRole("table").getByRole("link");
  await expect(ranking).toHaveText(["chatty", "bulky", "site/ticks", "site/image"]);
  await page.getByLabel("Rank by").selectOption("By bytes");
  await expect(ranking).toHaveText(["bulky", "chatty", "site/image", "site/ticks"]);
});

test("the topic tree pages through live and retained topics together", async ({ page, ui, broker }) => {
  // Each topic has its own publisher, because the broker only samples a burst from one client.
  for (let index = 0; index < 70; index++) {
    await (await broker.connect({})).publishAsync(`site/${100 + index}`, "1", { qos: 1, retain: index >= 60 });
  }
  await expect
    .poll(() => broker.api("GET", "/tenants/default/live-topics"))
    .toMatchObject({ items: [{ descendants: 70 }] });
  await ui.logIn(`${broker.consoleUrl}#/topics`, broker.token());
  await ui.press("site 70");
  const leaves = page.getByRole("link", { name: "History of" });
  await expect(leaves).toHaveCount(50);
  await ui.press("Show more");
  await expect(leaves).toHaveCount(70);
  await expect(page.getByRole("button", { name: "View" })).toHaveCount(10);

  // Back and a reload keep the open branches, the tab and the page of a table.
  await leaves.first().click();
  await ui.tab("Retained messages");
  await page.reload();
  await expect(page.getByRole("tab", { selected: true })).toHaveText("Retained messages");
  await page.goBack();
  await expect(leaves.first()).toBeVisible();
  await ui.open("Clients");
  await ui.press("Next");
  await expect(page.getByText("Page 2")).toBeVisible();
  await page.reload();
  await page.getByRole("table").getByRole("link").first().click();
  await page.goBack();
  await expect(page.getByText("Page 2")).toBeVisible();
  await page.getByLabel("State").selectOption("Connected");
  await expect(page.getByText("Page 1")).toBeVisible();
});

test("an operator sends a command and sees its reply or a timeout", async ({ page, ui, broker }) => {
  const pump = await broker.connect({ clientId: "pump" });
  pump.on("message", (_topic, payload, { properties: { responseTopic, correlationData } }) =>
    pump.publish(responseTopic, `${payload}: running`, { properties: { correlationData } }),
  );
  await pump.subscribeAsync("pump/cmd");
  await broker.api("POST", "/operators", { name: "vic", role: "operator", password: "long enough" });
  await page.goto(broker.consoleUrl);
  await ui.logInAs("vic", "long enough");
  await ui.expectSteps(4, async () => {
    await ui.open("MQTT client");
    await ui.press("Send a command");
    await ui.submit({ "Command topic": "pump/#", Payload: "status" });
    await ui.expectFieldError("Command topic", /topic/);
    await ui.submit({ "Command topic": "pump/cmd" });
  });
  const reply = page.getByRole("region", { name: "Reply" });
  await expect(reply).toContainText("status: running");
  await ui.submit({ "Command topic": "valve/cmd", Timeout: "1" });
  await expect(ui.dialog.getByRole("alert")).toContainText(/no reply arrived on valve.cmd.reply.*may have received/);
  await expect(reply).toBeHidden();
});

test("names a mistyped topic, and disconnects the clients of a disabled user", async ({ page, ui, broker }) => {
  await broker.api("POST", "/tenants/default/users", { name: "pump", password: "correct" });
  const pump = await broker.connect({ clientId: "pump-7", username: "pump", password: "correct" });
  await pump.publishAsync("stie/flow", "3", { qos: 1 });
  await ui.logIn(`${broker.consoleUrl}#/clients?client=pump-7`, broker.token());
  await ui.polled(expect(page.getByRole("region", { name: "Why do its messages" })).toContainText("stie/flow"));
  await ui.tab("Published topics");
  await expect(ui.row("stie/flow")).toContainText("None");

  await ui.open("Users");
  await ui.press("Edit");
  await ui.dialog.getByLabel("Enabled").uncheck();
  await ui.save();
  await expect.poll(() => pump.connected).toBe(false);
});
