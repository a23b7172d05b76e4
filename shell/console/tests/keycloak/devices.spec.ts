import { expect } from "@playwright/test";
import type { IClientOptions } from "mqtt";
import type { Broker } from "../fixtures";
import { startTarget } from "../target";
import { test } from "./fixtures";
import { Realm } from "./Realm";

const ACCEPTED = 0;
const BAD_PASSWORD = 0x86;
const NOT_AUTHORIZED = 0x87;
const UNAVAILABLE = 0x88;
const UNAVAILABLE_MQTT3 = 3;

/** Connects with a token as the password, and returns the code of the CONNACK. */
const connack = (broker: Broker, password: string, options?: IClientOptions) =>
  broker.connect({ username: "device", password, ...options }).then(
    () => ACCEPTED,
    (error) => error.code,
  );

async function expectGuideMessage(broker: Broker) {
  const { origin } = await broker.api("GET", "/tenants/acme/retained/message?topic=pumps/7/state");
  expect(origin).toMatchObject({ username: "pump-7" });
}

test("a realm admits devices to the tenant in their token, but no other client", async ({ broker, realm, guide }) => {
  await guide.follow("Devices", "Trust the realm for all tenants", "Connect a device");
  await expectGuideMessage(broker);
  await realm.updateClient("pump-7", { attributes: { "client.use.lightweight.access.token.enabled": "true" } });
  expect(await connack(broker, await realm.deviceToken("pump-7"))).toBe(ACCEPTED);
  await realm.api("POST", "/clients", { clientId: "billing", serviceAccountsEnabled: true });
  expect(await connack(broker, await realm.deviceToken("billing"))).toBe(BAD_PASSWORD);
});

test("a tenant's realm admits devices, but not with an ID, refresh or logout token", async ({
  broker,
  realm,
  guide,
  defer,
}) => {
  await guide.follow("Devices", "Trust the realm for one tenant", "Connect a device");
  await expectGuideMessage(broker);

  // ID and logout tokens have their client's ID as the audience, and this client is named like that of the devices.
  const logoutTarget = await startTarget();
  defer(logoutTarget.stop);
  await realm.api("POST", "/clients", {
    clientId: "mast-devices",
    publicClient: true,
    directAccessGrantsEnabled: true,
    attributes: { "backchannel.logout.url": logoutTarget.url },
  });
  // A logout token has no `azp`, and must not be refused merely for that.
  await guide.run(
    `mast identity set -t acme jwt issuer=${realm.issuer} jwks_url=${realm.jwksUrl} algorithms=RS256 audience=mast-devices user_claim=sub`,
  );
  expect(await connack(broker, await realm.deviceToken("pump-7"))).toBe(ACCEPTED);

  const tokens = await realm.userTokens("mast-devices", "ann");
  for (const kind of ["access_token", "id_token", "refresh_token"]) {
    expect.soft(await connack(broker, tokens[kind]), kind).toBe(BAD_PASSWORD);
  }
  await realm.api("DELETE", `/sessions/${tokens.session_state}`);
  await expect.poll(() => logoutTarget.requests).toEqual([expect.stringContaining("logout_token=")]);
  const [, logoutToken] = logoutTarget.requests[0].split("logout_token=");
  expect.soft(await connack(broker, logoutToken), "logout_token").toBe(BAD_PASSWORD);
  await expect.poll(() => guide.run("mast logins refused -t acme")).toContain("ID token");
});

test("a tenant's listener on loopback refuses the token of another realm", async ({ broker, realm, guide }) => {
  await guide.follow("Devices", "Trust the realm for one tenant");
  await guide.reconfigure("allow_anonymous = true", 'tenant = "acme"\n[tenant.acme]');
  expect(await connack(broker, await realm.deviceToken("pump-7"))).toBe(ACCEPTED);

  const other = await Realm.create();
  await other.api("POST", "/clients", { clientId: "pump-7", serviceAccountsEnabled: true });
  expect(await connack(broker, await other.deviceToken("pump-7"))).toBe(NOT_AUTHORIZED);
});

test("after a key rotation, devices are told to try again until the keys can be fetched", async ({
  broker,
  realm,
  guide,
}) => {
  await guide.follow("Devices", "Trust the realm for all tenants");
  await guide.reconfigure("[jwt]", '[jwt]\njwks_refresh = "1d"\njwks_pause = "1h"');
  // A reload keeps the keys. After a token with an unknown one, the pause has certainly begun.
  const oldToken = await realm.deviceToken("pump-7");
  const unknownKey = Buffer.from(JSON.stringify({ alg: "RS256", kid: "unknown" })).toString("base64url");
  expect(await connack(broker, oldToken.replace(/^[^.]+/, unknownKey))).not.toBe(ACCEPTED);

  await realm.rotateKey();
  const newToken = await realm.deviceToken("pump-7");
  expect(await connack(broker, newToken)).toBe(UNAVAILABLE);
  expect(await connack(broker, newToken, { protocolVersion: 4 })).toBe(UNAVAILABLE_MQTT3);
  expect(await connack(broker, oldToken)).toBe(ACCEPTED);

  await guide.reconfigure('"1h"', '"100ms"');
  expect(await connack(broker, newToken)).toBe(ACCEPTED);
});
