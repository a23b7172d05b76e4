import { expect } from "@playwright/test";
import { test } from "./fixtures";

test("bans, accounts, tokens and the audit log follow the selected tenant", async ({ page, ui, broker }) => {
  const tenants = ["acme", "globex"];
  for (const name of tenants) await broker.api("POST", "/tenants", { name });
  await ui.logIn(`${broker.consoleUrl}#/overview?tenant=acme`, broker.token());
  for (const tenant of tenants) {
    await broker.api("POST", "/bans", { tenant, client_id: "noisy" });
    await broker.api("POST", "/operators", { tenant, name: "ada", role: "viewer", password: "long enough" });
    await broker.api("POST", "/tokens", { tenant, role: "viewer" });
  }
  for (const name of ["Bans", "Accounts", "Tokens", "Audit"]) {
    await ui.open(name);
    await expect(ui.row("acme").first()).toBeVisible();
    await expect(ui.row("globex")).toHaveCount(0);
  }
  await page.getByLabel("Current tenant").selectOption("All tenants");
  await expect(ui.row("globex").first()).toBeVisible();
});

test("follows an alarm to its limit, and turns presence on", async ({ page, ui, broker }) => {
  await broker.api("PUT", "/tenants/default/limits/connections", { value: 1 });
  await broker.connect({ clientId: "meter" });
  await ui.logIn(`${broker.consoleUrl}#/alarms`, broker.token());
  await page.getByRole("alert").getByRole("link", { name: "See limits" }).click();
  await ui.polled(expect(ui.row("1 of 1")).toContainText("Connections"));
  await expect(ui.row("Node default").first()).toBeVisible();

  await ui.press("Set", ui.row("Packet size"));
  await ui.submit({ Value: "1.5 parsecs" });
  await ui.expectFieldError("Value", /such as 512 B/);
  await ui.save({ Value: "1.5 MiB" });
  expect(await broker.api("GET", "/tenants/default/limits/packet_size")).toMatchObject({ value: 1_572_864 });
  await ui.press("Set", ui.row("Packet size"));
  await expect(ui.dialog.getByLabel("Value")).toHaveValue("1536 KiB");
  await ui.press("Cancel");

  await ui.open("Presence");
  await page.getByRole("switch", { name: "presence" }).click();
  await expect
    .poll(() => broker.api("GET", "/tenants/default/retained?filter=$presence/%23"))
    .toMatchObject({ items: [{}] });
  await page.getByRole("link", { name: "See the presence messages" }).click();
  await expect(ui.row("$presence/meter")).toBeVisible();
});

test("turns Sparkplug certificates on", async ({ page, ui, broker }) => {
  await ui.logIn(broker.consoleUrl, broker.token());
  await ui.open("Presence");
  await page.getByRole("switch", { name: "Sparkplug" }).click();
  const link = page.getByRole("link", { name: "See the birth certificates" });
  await expect(link).toBeVisible();
  await (await broker.connect({})).publishAsync("spBv1.0/plant/NBIRTH/edge", "birth", { qos: 1 });
  await link.click();
  await expect(ui.row("$sparkplug/certificates/spBv1.0/plant/NBIRTH/edge")).toBeVisible();
});
