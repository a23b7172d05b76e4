import { expect } from "@playwright/test";
import { readFileSync } from "node:fs";
import { fileURLToPath } from "node:url";
import { freePorts } from "../scripts/broker.js";
import { test } from "./fixtures";

const fixture = (name: string) => fileURLToPath(new URL(`../../../tests/fixtures/x509-v1/${name}`, import.meta.url));

test("changes only the TLS settings and authenticators that are edited", async ({ ui, broker }) => {
  const [port] = await freePorts(1);
  const created = await broker.api("POST", "/listeners", {
    name: "devices",
    kind: "mqtt",
    bind: ["127.0.0.1"],
    port,
    authenticators: ["jwt"],
    tls: {
      cert: fixture("server.pem"),
      key: fixture("server.key"),
      client_ca: fixture("ca.pem"),
      crl: fixture("crl.pem"),
      require_client_cert: true,
      username_from: "cn",
      alpn: true,
      max_record_size: 1024,
      allow_v1_client_certs: true,
    },
  });
  const stored = () => broker.api("GET", "/listeners/devices");
  await ui.logIn(`${broker.consoleUrl}#/listeners`, broker.token());
  await expect(ui.row("devices")).toContainText("Required");
  await expect(ui.row("devices").locator('[data-label="Certificate expires"]')).toContainText(/\d{4}/);
  await ui.press("Show TLS", ui.row("devices"));
  await ui.dismiss("crl.pem");

  const [chain, key] = [readFileSync(fixture("server.pem"), "utf8"), readFileSync(fixture("server.key"), "utf8")];
  await ui.press("Edit TLS", ui.row("devices"));
  await ui.save({ "Certificate chain": chain, "Private key": key });
  const renewed = { ...created.tls, cert: null, key: null, cert_pem: chain };
  expect((await stored()).tls).toEqual(renewed);

  await ui.press("Edit TLS", ui.row("devices"));
  await ui.submit({ "Revocation list file": fixture("missing.pem") });
  await ui.expectFieldError("Revocation list file", /missing\.pem/);
  await ui.dialog.getByLabel("Require a client certificate").uncheck();
  await expect(ui.dialog).toContainText("Clients without a certificate can still connect.");
  await ui.submit({ "Revocation list file": "" });
  await expect.poll(stored).toMatchObject({ warnings: [expect.any(String)] });
  const [warning] = (await stored()).warnings;
  await ui.dismiss(warning);
  await expect(ui.row("devices")).toContainText(warning);
  expect((await stored()).tls).toEqual({ ...renewed, crl: null, require_client_cert: false });

  // No authenticator of this chain is on, and an empty chain would mean all of them.
  await ui.open("Authenticators");
  await ui.press("Reorder", ui.row("devices").filter({ hasText: "Reorder" }));
  await ui.submit();
  await ui.dismiss(warning);
  expect((await stored()).configured_authenticators).toEqual(["jwt"]);
});
