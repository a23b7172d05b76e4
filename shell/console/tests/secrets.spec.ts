import { expect } from "@playwright/test";
import { test } from "./fixtures";

test("a slow form is sent once, and shows its secret despite Cancel, Escape and Back", async ({ page, ui, broker }) => {
  await broker.api("PUT", "/services/backend", { tenants: ["*"], topics: ["tele/#"] });
  await ui.logIn(broker.consoleUrl, broker.token());
  for (const [name, opener, path, fields] of [
    ["Enrollments", "New enrollment", "enrollments", { Name: "door" }],
    ["Services", "Rotate", "secret", {}],
    ["Tokens", "New token", "tokens", {}],
  ] as const) {
    const slow = Promise.withResolvers<undefined>();
    let requests = 0;
    await page.route(`**/api/v1/**${path}`, async (route) => {
      if (route.request().method() === "POST") {
        requests++;
        await slow.promise;
      }
      await route.continue();
    });
    await ui.open(name);
    await ui.press(opener);
    await ui.fill(fields);
    // Both clicks arrive before the page can disable the button.
    await ui.dialog.locator("[type=submit]").evaluate((button: HTMLElement) => [button.click(), button.click()]);
    await expect.poll(() => requests).toBeGreaterThan(0);
    for (const label of ["Cancel", "Close"])
      await expect(ui.dialog.getByRole("button", { name: label })).toBeDisabled();
    await page.keyboard.press("Escape");
    await page.goBack();
    slow.resolve(undefined);

    await expect(ui.dialog.locator(":focus")).toContainText("cannot be shown again");
    for (const key of ["Enter", "Escape"]) await page.keyboard.press(key);
    await page.goForward();
    await expect(page.getByRole("heading", { level: 1 })).toHaveText(name);
    await ui.dismiss("cannot be shown again");
    expect(requests).toBe(1);
  }
});
