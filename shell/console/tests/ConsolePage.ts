import AxeBuilder from "@axe-core/playwright";
import { expect, type Locator, type Page } from "@playwright/test";

/** Operates the console through its visible labels. */
export class ConsolePage {
  readonly dialog: Locator;

  constructor(private readonly page: Page) {
    this.dialog = page.getByRole("dialog");
  }

  async logIn(url: string, token: string) {
    const response = await this.page.goto(url);
    expect(response?.headers()["content-security-policy"]).toContain("style-src 'self';");
    await this.page.getByLabel("API token").fill(token);
    await this.page.keyboard.press("Enter");
  }

  async open(name: string) {
    await this.page.getByRole("navigation").getByRole("link", { name }).click();
    await expect(this.page.getByRole("heading", { level: 1 })).toHaveText(name);
  }

  tab(name: string) {
    return this.page.getByRole("tab", { name }).click();
  }

  row(text: string) {
    return this.page.getByRole("row").filter({ hasText: text });
  }

  press(name: string, within: Page | Locator = this.page) {
    return within.getByRole("button", { name, exact: true }).click();
  }

  /** Fills in the open dialog and submits it. */
  async submit(fields: Record<string, string> = {}) {
    const inputs = this.dialog.locator("input, textarea");
    for (const [label, value] of Object.entries(fields)) await this.dialog.getByLabel(label).and(inputs).fill(value);
    await this.dialog.locator("[type=submit]").click();
  }

  /** Like `submit`, and expects success. */
  async save(fields?: Record<string, string>) {
    await this.submit(fields);
    await expect(this.dialog).toBeHidden();
  }

  async expectAccessible() {
    await expect(this.page.getByRole("status", { name: "Loading" })).toHaveCount(0);
    // Legacy mode saves opening a second page; the console has no frames.
    const { violations } = await new AxeBuilder({ page: this.page })
      .setLegacyMode()
      .options({ resultTypes: ["violations"], preload: false })
      .analyze();
    const serious = violations.filter(({ impact }) => impact === "serious" || impact === "critical");
    expect
      .soft(
        serious.flatMap(({ nodes }) => nodes.map((node) => `${node.html}: ${node.failureSummary}`)),
        this.page.url(),
      )
      .toEqual([]);
  }
}
