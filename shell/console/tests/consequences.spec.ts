import { appendFileSync } from "node:fs";
import { expect } from "@playwright/test";
import { test } from "./fixtures";

test("lists the consequences of a change, and saves it only once they are accepted", async ({ page, ui, broker }) => {
  await broker.api("PUT", "/plans/pro", { rules: [{ effect: "allow", topics: ["meters/#"] }] });
  await broker.api("POST", "/tenants", { name: "acme", plan: "pro" });
  await broker.api("PUT", "/services/backend", { plans: ["pro"], topics: ["meters/#"] });
  await ui.logIn(broker.consoleUrl, broker.token());
  await ui.open("Tenants");
  await ui.press("Edit", ui.row("acme"));
  await ui.dialog.getByLabel("Plan").selectOption("");
  await ui.submit();

  const question = page.getByRole("dialog", { name: "Accept these consequences?" });
  await expect(question).toContainText("tenant acme: it loses the rules of the plan pro");
  await ui.expectAccessible();
  await ui.press("Go back");
  await expect(ui.dialog).toContainText("Nothing was saved");
  expect(await broker.api("GET", "/tenants/acme")).toMatchObject({ plan: "pro" });

  // Escape closes only the list, so the form keeps its input.
  await ui.submit();
  await expect(question.getByRole("button", { name: "Go back" })).toBeFocused();
  await page.keyboard.press("Escape");
  await expect(question).toBeHidden();
  await expect(ui.dialog.getByLabel("Plan")).toHaveValue("");

  await ui.submit();
  await ui.press("Accept and save");
  await ui.dismiss("the tenant acme leaves the service backend");
  expect(await broker.api("GET", "/tenants/acme")).not.toHaveProperty("plan");
});

test("asks before a reload that would lock out a tenant", async ({ page, ui, broker }) => {
  await broker.api("POST", "/tenants/default/users", { name: "ann", password: "secret" });
  appendFileSync(broker.config, `[[rule]]\neffect = "deny"\ntopics = ["firmware/#"]\n`);
  await ui.logIn(`${broker.consoleUrl}#/settings`, broker.token());
  const question = page.getByRole("dialog", { name: "Accept these consequences?" });
  for (const [answer, result] of [
    ["Go back", "single keeps its previous configuration"],
    ["Accept and save", "single reloaded its configuration"],
  ]) {
    await ui.press("Reload configuration");
    await ui.submit();
    await expect(question).toContainText("its clients lose every topic");
    await ui.press(answer);
    await expect(question).toBeHidden();
    await ui.dismiss(result);
  }
});
