import { generateKeyPairSync, randomUUID } from "node:crypto";

/** The password of every user that a test creates. */
export const PASSWORD = "long enough";

const KEY_PROVIDER = "org.keycloak.keys.KeyProvider";

async function request(url: string, options?: RequestInit) {
  const response = await fetch(url, options);
  const text = await response.text();
  if (!response.ok) throw new Error(`${url}: ${response.status} ${text}`);
  return text ? JSON.parse(text) : undefined;
}

async function adminHeaders() {
  const { KEYCLOAK_USER, KEYCLOAK_PASSWORD } = process.env;
  const tokens = await new Realm("master").userTokens("admin-cli", KEYCLOAK_USER, KEYCLOAK_PASSWORD);
  return { Authorization: `Bearer ${tokens.access_token}`, "Content-Type": "application/json" };
}

async function adminRequest(method: string, path: string, body?: object) {
  const headers = await adminHeaders();
  return request(`${process.env.KEYCLOAK_URL}/admin/realms${path}`, { method, headers, body: JSON.stringify(body) });
}

/** Generating keys here saves CPU time in Keycloak. The key with the highest priority is active. */
function rsaKey(providerId: "rsa" | "rsa-enc", priority: number) {
  const { privateKey } = generateKeyPairSync("rsa", { modulusLength: 2048 });
  const config = { priority: [`${priority}`], privateKey: [privateKey.export({ type: "pkcs1", format: "pem" })] };
  return { name: `${providerId}-${priority}`, providerId, config };
}

/** A realm of the running Keycloak. */
export class Realm {
  readonly issuer: string;
  readonly jwksUrl: string;
  private keyPriority = 0;

  constructor(readonly name: string) {
    this.issuer = `${process.env.KEYCLOAK_URL}/realms/${name}`;
    this.jwksUrl = `${this.issuer}/protocol/openid-connect/certs`;
  }

  /** Requests the endpoints that mast uses. Their first response is slow, and could exceed mast's timeout. */
  static async warmUp() {
    const metadata = await request(`${new Realm("master").issuer}/.well-known/openid-configuration`);
    await request(metadata.jwks_uri);
    // This endpoint refuses the token of admin-cli, but loads its code to do so.
    await fetch(metadata.userinfo_endpoint, { headers: await adminHeaders() });
  }

  /** Creates a realm with Keycloak's default settings and no users. */
  static async create() {
    const realm = new Realm(randomUUID());
    const keys = [
      rsaKey("rsa", 0),
      rsaKey("rsa-enc", 0),
      { name: "hmac", providerId: "hmac-generated", config: { algorithm: ["HS512"] } },
      { name: "aes", providerId: "aes-generated", config: {} },
    ];
    await adminRequest("POST", "", { realm: realm.name, enabled: true, components: { [KEY_PROVIDER]: keys } });
    await request(`${realm.issuer}/.well-known/openid-configuration`);
    await request(realm.jwksUrl);
    return realm;
  }

  api(method: string, path: string, body?: object) {
    return adminRequest(method, `/${this.name}${path}`, body);
  }

  /** Keycloak interrupts the login of a user without an email address and both names. */
  addUser(username: string, groups: string[] = []) {
    return this.api("POST", "/users", {
      username,
      groups,
      enabled: true,
      email: `${randomUUID()}@example.com`,
      firstName: "Test",
      lastName: "Example",
      credentials: [{ type: "password", value: PASSWORD, temporary: false }],
    });
  }

  async client(clientId: string) {
    const [client] = await this.api("GET", `/clients?clientId=${clientId}`);
    return client;
  }

  async updateClient(clientId: string, changes: object) {
    const client = await this.client(clientId);
    await this.api("PUT", `/clients/${client.id}`, { ...client, ...changes });
  }

  rotateKey() {
    return this.api("POST", "/components", { ...rsaKey("rsa", ++this.keyPriority), providerType: KEY_PROVIDER });
  }

  userTokens(clientId: string, username: string, password = PASSWORD) {
    return this.grant({ grant_type: "password", scope: "openid", client_id: clientId, username, password });
  }

  async deviceToken(clientId: string): Promise<string> {
    const { secret } = await this.client(clientId);
    const tokens = await this.grant({ grant_type: "client_credentials", client_id: clientId, client_secret: secret });
    return tokens.access_token;
  }

  private grant(form: Record<string, string>) {
    return request(`${this.issuer}/protocol/openid-connect/token`, { method: "POST", body: new URLSearchParams(form) });
  }
}
