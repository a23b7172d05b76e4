import { expect } from "@playwright/test";
import { isInNetwork, matchesPattern } from "../src/pages/why/matching";
import { test } from "./fixtures";

test("the permission tester names a login that would fail, and an empty input", async ({ page, ui, broker }) => {
  for (const name of ["ann", "lost"]) {
    await broker.api("POST", "/tenants/default/users", { name, password: "secret", client_id: "%u-*" });
  }
  await broker.api("POST", "/tenants/default/devices/lost-1/revoke", { user: "lost", reason: "stolen" });
  await broker.api("POST", "/bans", { address: "10.9.0.0/16" });
  const rules = [{ name: "office", effect: "allow", topics: ["site/#"], sources: ["10.0.0.0/8"] }];
  await broker.api("PUT", "/tenants/default/rules", { rules });
  await ui.logIn(`${broker.consoleUrl}#/why`, broker.token());
  await ui.tab("Permission tester");
  await page.getByLabel("Topic").fill("site/1");
  for (const [user, client, address, verdict] of [
    ["ann", "ann-1", "10.0.0.1", /^Allowed.*office/],
    ["lost", "", "10.0.0.1", /^The login would fail.*user is banned: .*stolen/],
    ["nobody", "", "10.0.0.1", /^The login would fail.*no user nobody/],
    ["ann", "bob-1", "10.0.0.1", /^The login would fail.*must match %u-\*/],
    ["ann", "", "10.9.0.1", /^The login would fail.*address is banned/],
    ["ann", "", "", /^Denied.*IP address is empty/],
  ] as const) {
    await page.getByLabel("User", { exact: true }).fill(user);
    await page.getByLabel("Client ID").fill(client);
    await page.getByLabel("IP address").fill(address);
    await ui.press("Test");
    await expect(page.getByRole("alert")).toContainText(verdict);
  }

  await page.reload();
  await expect(page.getByRole("tab", { selected: true })).toHaveText("Permission tester");
  await ui.tab("Refused logins");
  await expect(page.getByText("No login to this tenant was refused since startup.")).toBeVisible();
});

test("matches client ID patterns and networks", () => {
  expect(["aba", "abba", "ab-ba"].map((id) => matchesPattern("ab*ba", id))).toEqual([false, true, true]);
  expect(matchesPattern("%u", "ann", "a*")).toBe(false);
  expect(["2001:db8::1", "2001:db9::", "10.0.0.1"].map((ip) => isInNetwork("2001:db8::/32", ip))).toEqual([
    true,
    false,
    false,
  ]);
  expect(["10.0.0.1", "10.0.0.10"].map((ip) => isInNetwork("10.0.0.1", ip))).toEqual([true, false]);
});
