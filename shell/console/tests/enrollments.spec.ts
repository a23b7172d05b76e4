import { expect } from "@playwright/test";
import { test } from "./fixtures";

test.use({ permissions: ["clipboard-read", "clipboard-write"] });

test("shows a one-time code once, and counts the device that uses it", async ({ page, ui, broker }) => {
  await ui.logIn(broker.consoleUrl, broker.token());
  await ui.open("Enrollments");
  await ui.press("New enrollment");
  await ui.submit({ Name: "kit 7", Groups: "meters" });
  await ui.expectFieldError("Name", /1 to 64/);
  await ui.submit({ Name: "kit-7" });
  await ui.press("Copy");
  await expect(ui.dialog.getByRole("button", { name: "Copied" })).toBeVisible();
  const code = await page.evaluate(() => navigator.clipboard.readText());
  await expect(ui.dialog.locator("pre")).toHaveText(code);
  await ui.expectAccessible();
  await ui.dismiss("_enroll:kit-7");
  await expect(ui.row("kit-7")).toContainText("Open0 of 1");
  expect(await page.content()).not.toContain(code);

  await broker.connect({ clientId: "SN1", username: "_enroll:kit-7", password: `${code}.a-long-device-secret` });
  await ui.polled(expect(ui.row("kit-7")).toContainText("Used1 of 1"));
  await ui.press("Delete");
  await ui.save();
  await expect(page.getByText("This tenant has no enrollments.")).toBeVisible();
  await ui.open("Users");
  await expect(ui.row("SN1")).toContainText("meters");
});

test("assigns the serial numbers of a factory code to a tenant", async ({ page, ui, broker }) => {
  await broker.api("POST", "/tenants", { name: "acme" });
  await ui.logIn(broker.consoleUrl, broker.token());
  await ui.open("Factory codes");
  await ui.press("New factory code");
  await ui.submit({ Name: "series-a" });
  const code = await ui.dialog.locator("pre").innerText();
  await ui.dismiss("Assign each serial number");
  await page.getByRole("link", { name: "series-a" }).click();

  await ui.press("Assign serial numbers");
  await ui.dialog.getByLabel("Tenant").selectOption("acme");
  await ui.submit({ "Serial numbers": "SN1\nSN+2\nSN3" });
  await ui.expectFieldError("Serial numbers", /SN\+2: a serial number is .*1 before it assigned/);
  await ui.save({ "Serial numbers": "SN1\nSN2\nSN3" });
  await broker.connect({ clientId: "SN2", username: "_enroll:series-a", password: `${code}.a-long-device-secret` });
  await ui.press("Remove", ui.row("SN3"));
  await ui.save();
  await expect(page.getByRole("row").filter({ hasText: "acme" })).toHaveText([/SN1.*Not enrolled/, /SN2.*Enrolled/]);
  await ui.expectAccessible();

  await ui.open("Factory codes");
  await expect(ui.row("series-a").locator("[data-label=Devices]")).toHaveText("1");
  await ui.press("Delete");
  await ui.save();
  await expect(page.getByText("No factory codes.")).toBeVisible();
});
