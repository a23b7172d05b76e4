import { once } from "node:events";
import { readFileSync } from "node:fs";
import { request } from "node:http";
import { createServer } from "node:https";
import { join } from "node:path";
import { expect } from "@playwright/test";
import { test } from "./fixtures";
import { SECTIONS } from "./Guide";

/** A reverse proxy that terminates TLS for Keycloak, so that a test can change the certificate. */
async function startTlsProxy() {
  const server = createServer((incoming, outgoing) => {
    const headers = { ...incoming.headers, "x-forwarded-proto": "https", "x-forwarded-host": incoming.headers.host };
    request(process.env.KEYCLOAK_URL + incoming.url, { headers, agent: false })
      .on("response", (response) => response.pipe(outgoing.writeHead(response.statusCode, response.headers)))
      .on("error", () => outgoing.destroy())
      .end();
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  return server;
}

test("the log names the remedy for a self-signed CA certificate, and it works", async ({
  broker,
  realm,
  guide,
  defer,
}) => {
  const proxy = await startTlsProxy();
  defer(() => proxy.close().closeAllConnections());
  const issuer = `https://localhost:${proxy.address().port}/realms/${realm.name}`;
  const certificate = join(broker.directory, "keycloak.pem");
  const key = join(broker.directory, "keycloak.key");
  const serveCertificate = () => proxy.setSecureContext({ cert: readFileSync(certificate), key: readFileSync(key) });
  async function signOnRedirect() {
    const response = await fetch(`${broker.url}/api/v1/oidc-login`, { redirect: "manual" });
    return response.headers.get("location");
  }
  guide.setConsoleUrl(broker.consoleUrl);
  await guide.follow("Console", "Map groups", "Devices", "Trust the realm for all tenants");

  await guide.run(SECTIONS.get("Use a self-signed certificate").replace("CA:FALSE", "CA:TRUE"));
  serveCertificate();
  await guide.reconfigure(
    `[oidc]\nissuer = "${realm.issuer}`,
    `[oidc]\nca_file = "${certificate}"\nissuer = "${issuer}`,
  );
  await guide.reconfigure(`jwks_url = "${realm.issuer}`, `jwks_ca_file = "${certificate}"\njwks_url = "${issuer}`);
  const device = { username: "pump-7", password: await realm.deviceToken("pump-7") };
  expect(await signOnRedirect()).toContain("login_error=provider");
  await expect(broker.connect(device)).rejects.toThrow("Server unavailable");
  await expect.poll(broker.log).toMatch(/single sign-on failed.*CA:FALSE/);
  await expect.poll(broker.log).toMatch(/token keys could not be fetched.*CA:FALSE/);

  await guide.follow("Use a self-signed certificate");
  serveCertificate();
  await guide.run("mast reload");
  expect(await signOnRedirect()).toContain(`${issuer}/protocol/openid-connect/auth?`);
  await broker.connect(device);
});
