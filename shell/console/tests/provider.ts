import { generateKeyPairSync } from "node:crypto";
import { once } from "node:events";
import { createServer } from "node:http";
import Provider from "oidc-provider";

export const CLIENT_SECRET = "test-secret";

/** An OpenID provider that requires PKCE. Its login page has one button for each user in `groups`. */
export async function startProvider(redirectUri: string, groups: Record<string, string[]>) {
  const server = createServer().listen(0, "127.0.0.1");
  await once(server, "listening");
  // The console is at 127.0.0.1, so the browser treats the redirect back as cross-site.
  const issuer = `http://localhost:${server.address().port}`;
  const provider = new Provider(issuer, {
    clients: [{ client_id: "mast", client_secret: CLIENT_SECRET, redirect_uris: [redirectUri] }],
    jwks: { keys: [generateKeyPairSync("rsa", { modulusLength: 2048 }).privateKey.export({ format: "jwk" })] },
    pkce: { required: () => true },
    claims: { profile: ["preferred_username", "groups"], email: ["email"] },
    ttl: { AccessToken: 600, Grant: 600, IdToken: 600, Interaction: 600, Session: 600 },
    findAccount: (_context, name) => ({
      accountId: name,
      claims: () => ({ sub: name, preferred_username: name, groups: groups[name] }),
    }),
    // The built-in pages load fonts from the internet.
    features: { devInteractions: { enabled: false }, rpInitiatedLogout: { enabled: false } },
    renderError: (context, details) => (context.body = details),
  });

  const handle = provider.callback();
  server.on("request", async (request, response) => {
    const { pathname, searchParams } = new URL(request.url, issuer);
    if (!pathname.startsWith("/interaction/")) return handle(request, response);
    const accountId = searchParams.get("user");
    if (!accountId) {
      const buttons = [...Object.keys(groups), "Cancel"].map(
        (name) => `<input type="submit" name="user" value="${name}">`,
      );
      return response.setHeader("Content-Type", "text/html").end(`<form>${buttons.join("")}</form>`);
    }
    if (accountId === "Cancel") return provider.interactionFinished(request, response, { error: "access_denied" });
    const grant = new provider.Grant({ accountId, clientId: "mast" });
    grant.addOIDCScope("openid profile email");
    await provider.interactionFinished(request, response, {
      login: { accountId },
      consent: { grantId: await grant.save() },
    });
  });
  return { issuer, stop: () => server.close().closeAllConnections() };
}
