import { readFileSync } from "node:fs";
import { expect } from "@playwright/test";
import { test } from "./fixtures";

test("hidden characters are shown as escapes, while links and requests use the real text", async ({
  page,
  ui,
  broker,
}) => {
  const clientId = "pump\u202e123";
  const shown = "pump\\u{202e}123";
  const client = await broker.connect({ clientId });
  await ui.logIn(`${broker.consoleUrl}#/clients`, broker.token());
  const link = page.getByRole("link", { name: "pump" });
  expect(await link.textContent()).toBe(shown);

  await ui.subscribe("#");
  const readable = "👩🏽\u200d💻 ❤\ufe0f\r\n\tשלום می\u200cروم\n";
  await client.publishAsync("a\u200bb", `${readable}x\u200dy\x1b\ufeff`);
  await ui.press("View", ui.row("a\\u{200b}b"));
  expect(await ui.dialog.locator("pre:visible").textContent()).toBe(`${readable}x\\u{200d}y\\u{1b}\\u{feff}`);
  await ui.dismiss("a\\u{200b}b");

  await ui.open("Clients");
  await link.click();
  await expect(page).toHaveTitle(`${shown} · mast`);
  await ui.press("Ban");
  await expect(ui.dialog).toContainText(shown);
  await ui.save({ Reason: "too\u2067loud" });
  expect((await broker.api("GET", "/bans")).items).toMatchObject([{ client_id: clientId }]);
  await ui.open("Bans");
  await expect(ui.row(shown)).toContainText("too\\u{2067}loud");
  await ui.onEveryPage(async (name) => expect(await page.content(), name).not.toMatch(/[\u202e\u2067\u200b]/));
});

test("a CSV export guards formulas but not plain numbers", async ({ page, ui, broker }) => {
  for (const clientId of ["-1.5", "-1+2"]) await broker.connect({ clientId });
  await ui.logIn(`${broker.consoleUrl}#/clients`, broker.token());
  await ui.press("Export CSV");
  const [download] = await Promise.all([page.waitForEvent("download"), ui.save()]);
  const csv = readFileSync(await download.path(), "utf8");
  expect(csv).toContain(`"-1.5",`);
  expect(csv).toContain(`"'-1+2",`);
});
