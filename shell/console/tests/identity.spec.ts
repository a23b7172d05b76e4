import { expect } from "@playwright/test";
import { createHmac } from "node:crypto";
import { readFileSync } from "node:fs";
import { test } from "./fixtures";
import { startTarget } from "./target";

const SECRET = "0123456789abcdef0123456789abcdef";

const fixture = (name: string) =>
  readFileSync(new URL(`../../../tests/fixtures/x509-v1/${name}`, import.meta.url), "utf8");

function token(claims: object) {
  const signed = [{ alg: "HS256" }, claims]
    .map((part) => Buffer.from(JSON.stringify(part)).toString("base64url"))
    .join(".");
  return `${signed}.${createHmac("sha256", SECRET).update(signed).digest("base64url")}`;
}

test("a tenant sets up its identity, and the operator approves its host name", async ({ ui, broker, page }) => {
  await broker.api("POST", "/tenants", { name: "acme" });
  const own = await broker.api("POST", "/tokens", { tenant: "acme" });
  await ui.logIn(`${broker.consoleUrl}#/identity`, own.token);

  await ui.press("Set up", ui.row("Token issuer"));
  const issuer = { Issuer: "https://login.acme.test", Algorithms: "HS256", Audiences: "wiki" };
  await ui.submit({ ...issuer, "Shared secret": "short" });
  await ui.expectFieldError("Shared secret", /32 bytes/);
  await ui.save({ "Shared secret": SECRET });
  await ui.press("Edit", ui.row("Token issuer"));
  await expect(ui.dialog.getByLabel("Shared secret")).toHaveValue("********");
  await ui.save({ Audiences: "mast" });
  const password = token({ iss: "https://login.acme.test", aud: "mast", sub: "ann", exp: 9e9 });
  await broker.connect({ clientId: "meter", username: "ann", password });
  await broker.api("GET", "/tenants/acme/sessions/meter");

  await ui.press("Set up", ui.row("Client CA"));
  await ui.dialog.getByText("Advanced").click();
  await ui.submit({
    "CA certificates": fixture("ca.pem"),
    "Revocation lists": "text",
    "Name mapping": '[{"cn": "*"}]',
  });
  await ui.expectFieldError("Revocation lists", /no revocation list/);
  await ui.expectAccessible();
  await ui.submit({ "Revocation lists": fixture("crl.pem") });
  await ui.dismiss("the CA applies only on this tenant's own listeners");
  expect((await broker.api("GET", "/tenants/acme/identity/ca")).settings.rules).toEqual([{ cn: "*" }]);

  await ui.press("Set up", ui.row("Your own name"));
  await ui.submit({ "DNS name": "mqtt.acme.test" });
  await ui.dismiss("until the operator approves it under Access > Identity");
  await expect(ui.row("mqtt.acme.test")).toContainText("Awaiting approval");
  await expect(page.getByRole("button", { name: "Approve" })).toBeHidden();

  await page.context().clearCookies();
  await page.goto("about:blank");
  await ui.logIn(`${broker.consoleUrl}#/identity?tenant=acme`, broker.token());
  await ui.press("Approve");
  await ui.save();
  await expect(ui.row("mqtt.acme.test")).toContainText(["Active", "Approved"]);
});

test("sets up an authorization service in three steps", async ({ ui, broker, defer }) => {
  // In the status format, 404 means ignore.
  const service = await startTarget((body) => (body.includes("secret") ? 403 : 404));
  defer(service.stop);
  await ui.logIn(broker.consoleUrl, broker.token());
  await ui.open("Identity");
  await ui.press("Set up", ui.row("HTTP authorization"));
  await ui.dialog.getByLabel("Format").selectOption("status");
  await ui.dialog.getByLabel("responds with ignore").selectOption("allow");
  await ui.save({ URL: service.url });
  await expect(ui.row("HTTP authorization")).toContainText("Active");
  const meter = await broker.connect({ clientId: "meter" });
  await meter.publishAsync("state", "on", { qos: 1 });
  await expect(meter.publishAsync("secret", "on", { qos: 1 })).rejects.toThrow("Not authorized");
});
