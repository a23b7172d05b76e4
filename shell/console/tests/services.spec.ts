import { expect } from "@playwright/test";
import { freePorts } from "../scripts/broker.js";
import { test } from "./fixtures";

test.use({ permissions: ["clipboard-read", "clipboard-write"] });

test("creates a service, shows its secret once, and rotates and deletes it", async ({ page, ui, start }) => {
  const [port] = await freePorts(1);
  const broker = await start("single", `[listener.backends]\nbind = ["127.0.0.1"]\nport = ${port}\nservices = true`);
  await broker.api("POST", "/plans", { name: "pro" });
  await broker.api("POST", "/tenants", { name: "acme", plan: "pro" });
  const cell = (label: string) => page.locator(`[data-label="${label}"]`);
  const logIn = (password: string) => broker.connect({ port, username: "_global:backend", password });
  async function copySecret() {
    await ui.press("Copy");
    await expect(ui.dialog.getByRole("button", { name: "Copied" })).toBeVisible();
    await ui.dismiss("cannot be shown again");
    return page.evaluate(() => navigator.clipboard.readText());
  }

  await ui.logIn(broker.consoleUrl, broker.token());
  await ui.open("Services");
  await ui.press("New service");
  await ui.submit({ Name: "backend", Plans: "pro", "Queued topics": "tele/#\ntele/7" });
  await ui.expectFieldError("Queued topics", /overlaps/);
  await ui.expectAccessible();
  await ui.submit({ "Queued topics": "tele/#", "May publish to": "cmd/#" });
  const secret = await copySecret();
  expect(await page.content()).not.toContain(secret);
  await expect(cell("Tenants")).toHaveText("1plan pro");
  await logIn(secret);
  await ui.polled(expect(cell("Connections")).toHaveText("1"));

  await ui.press("New service");
  await ui.submit({ Name: "backend", Tenants: "*" });
  await ui.expectFieldError("Name", /already exists/);
  await ui.press("Cancel");
  await ui.press("Edit");
  await ui.dialog.getByText("Advanced").click();
  await ui.dialog.getByLabel("Order").selectOption("By topic level");
  await ui.save({ Tenants: "default" });
  await expect(cell("Tenants")).toHaveText("2default, plan pro");
  expect(await broker.api("GET", "/services/backend")).toMatchObject({
    topics: ["tele/#"],
    publish: ["cmd/#"],
    subscribe: [],
    order: "level:2",
  });
  await ui.expectAccessible();

  // Its backlog is a group in each tenant, which cannot be declared there.
  await page.goto(`${broker.consoleUrl}#/groups?tenant=acme`);
  await expect(ui.row("tele/#")).toContainText("Managed by the operator");
  await page.getByRole("link", { name: "Service backend" }).click();
  await expect(page.getByRole("main").getByRole("button")).toHaveText(["Refresh", "Purge"]);

  await ui.open("Services");
  await ui.press("Rotate");
  await ui.submit();
  await logIn(await copySecret());
  await expect(logIn(secret)).rejects.toThrow(/Connection refused/);
  await ui.press("Delete");
  await ui.save();
  await expect(page.getByText("No services.")).toBeVisible();
});
