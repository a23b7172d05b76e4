import AxeBuilder from "@axe-core/playwright";
import { expect, type Locator, type Page } from "@playwright/test";
import { withFastPolling } from "./polling";

/** The pages that are tabs of a menu entry with another name. */
const TABS = {
  Overview: ["Busiest"],
  Clients: ["Subscriptions", "Certificates", "Erasures"],
  Access: ["Users", "Enrollments", "Rules", "Identity", "Bans"],
  Messaging: ["Connectors", "Streams", "Groups", "Presence", "Receipts"],
  Limits: ["Usage"],
  Tenants: ["Plans", "Factory codes"],
  Backends: ["All connectors", "Services"],
  Accounts: ["Tokens", "Audit"],
  Broker: ["Settings", "Listeners", "Authenticators", "Cluster"],
};

/** Operates the console through its visible labels. */
export class ConsolePage {
  readonly dialog: Locator;
  readonly menu: Locator;
  private readonly tabs: Locator;
  private readonly title: Locator;

  constructor(private readonly page: Page) {
    this.dialog = page.getByRole("dialog");
    this.menu = page.getByRole("navigation").first();
    this.tabs = page.getByRole("navigation", { name: "Tabs" });
    this.title = page.getByRole("heading", { level: 1 });
  }

  async logIn(url: string, token: string) {
    const response = await this.page.goto(url);
    expect(response?.headers()["content-security-policy"]).toContain("style-src 'self';");
    await this.page.getByLabel("API token").fill(token);
    await this.page.keyboard.press("Enter");
  }

  async logInAs(name: string, password: string) {
    await this.page.getByRole("textbox", { name: "Name" }).fill(name);
    await this.page.getByRole("textbox", { name: "Password" }).fill(password);
    await this.page.keyboard.press("Enter");
    await expect(this.page.getByRole("link", { name: `Your login: ${name}` })).toBeVisible();
  }

  /** Moves the focus to `target` with `key` alone, then presses Enter. */
  async activateByKeyboard(target: Locator, key = "Tab") {
    while (!(await target.evaluate((element) => element === document.activeElement)))
      await this.page.keyboard.press(key);
    await this.page.keyboard.press("Enter");
  }

  /** Types into the focused input and those after it. */
  async typeAndSubmit(...values: string[]) {
    for (const [index, value] of values.entries()) {
      await this.page.keyboard.insertText(value);
      await this.page.keyboard.press(index < values.length - 1 ? "Tab" : "Enter");
    }
  }

  async onEveryPage(check: (name: string) => Promise<void>) {
    const checkLoaded = async () => {
      await expect(this.page.getByRole("status", { name: "Loading" })).toHaveCount(0);
      await check(await this.title.innerText());
    };
    await expect(this.menu).toBeVisible();
    for (const entry of await this.menu.getByRole("link").all()) {
      await this.follow(entry);
      await checkLoaded();
      for (const tab of (await this.tabs.getByRole("link").all()).slice(1)) {
        await this.follow(tab);
        await checkLoaded();
      }
    }
  }

  private async follow(link: Locator) {
    await link.press("Enter");
    await expect(link).toHaveAttribute("aria-current", /true|page/);
  }

  async subscribe(filter: string) {
    await this.open("MQTT client");
    await this.press("Connect");
    await this.page.getByLabel("Topic filter").fill(filter);
    await this.press("Subscribe");
    await expect(this.page.getByRole("button", { name: `Unsubscribe from ${filter}` })).toBeVisible();
  }

  /** Opens a page through the menu and, if necessary, its tab. */
  async open(name: string) {
    const entry = Object.entries(TABS).find(([, tabs]) => tabs.includes(name))?.[0];
    await this.follow(this.menu.getByRole("link", { name: entry ?? name }));
    if (entry) {
      const first = this.tabs.getByRole("link").first();
      await expect(first).toHaveAttribute("aria-current", "page");
      if ((await first.innerText()) !== name) await this.follow(this.tabs.getByRole("link", { name }));
    }
    await expect(this.title).toHaveText(name);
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

  /** Fills in the open dialog's inputs by label. */
  async fill(fields: Record<string, string>) {
    const inputs = this.dialog.locator("input, textarea");
    for (const [label, value] of Object.entries(fields)) await this.dialog.getByLabel(label).and(inputs).fill(value);
  }

  /** Fills in the open dialog and submits it. */
  async submit(fields: Record<string, string> = {}) {
    await this.fill(fields);
    await this.dialog.locator("[type=submit]").click();
  }

  /** Like `submit`, and expects success. */
  async save(fields?: Record<string, string>) {
    await this.submit(fields);
    await expect(this.dialog).toBeHidden();
  }

  /** Waits for a dialog with this text and closes it. */
  async dismiss(text: string) {
    await expect(this.dialog).toContainText(text);
    await this.press("Close", this.dialog);
  }

  /** Awaits an expectation that holds only after the page has polled the broker again. */
  polled(expectation: Promise<void>) {
    return withFastPolling(this.page, expectation);
  }

  async expectFieldError(label: string, message: RegExp) {
    const input = this.dialog.getByLabel(label).and(this.page.locator("[aria-invalid=true]"));
    await expect(input).toHaveAccessibleDescription(message);
    await expect(input).toBeFocused();
  }

  /**
   * Counts the steps of `task` in the browser. A step is using a link, a button, a tab or an input outside a dialog.
   * Filling in a dialog and submitting it is one step.
   */
  async expectSteps(count: number, task: () => Promise<void>) {
    await expect(this.menu).toBeVisible();
    const recorded = await this.page.evaluateHandle(() => {
      const steps: string[] = [];
      const record = (selector: string) => (event: Event) => {
        const control = (event.target as Element).closest(selector);
        if (control) steps.push(control.ariaLabel ?? control.textContent);
      };
      addEventListener("click", record("a, button, summary"), true);
      addEventListener("input", record(":is(input, select, textarea):not([role=dialog] *)"), true);
      return steps;
    });
    await task();
    expect(await recorded.jsonValue()).toHaveLength(count);
  }

  async expectEmptyStorage() {
    expect(await this.page.evaluate(() => sessionStorage.length + localStorage.length)).toBe(0);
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
