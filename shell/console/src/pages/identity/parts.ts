// The parts of a tenant's identity and their keys. They follow the broker's config/tenant_identity.rs.
import type { Schemas } from "../../api/client";
import type { Key } from "../connectors/keys";

export type View = Schemas["IdentityView"];

export interface Part {
  name: string;
  label: string;
  /** What it does, shown while it is not set. */
  purpose: string;
  /** What happens once it is removed. */
  consequence: string;
  common: Key[];
  advanced: Key[];
}

const SERVER_CA: Key = { name: "ca", label: "Server CA", input: "block", help: "PEM. Default: the system's CAs." };

const HTTP_KEYS: Pick<Part, "common" | "advanced"> = {
  common: [
    { name: "url", label: "URL", required: true, help: "The operator must allow this destination." },
    { name: "wire", label: "Format", input: ["mast", "emqx", "status"] },
    { name: "headers", label: "Headers", input: "lines", secret: true, help: "One name: value per line." },
  ],
  advanced: [
    SERVER_CA,
    { name: "method", label: "Method", input: ["post", "get"] },
    { name: "body_format", label: "Body encoding", input: ["json", "form"] },
    { name: "body", label: "Body fields", input: "lines", help: "One per line, such as user=${username}." },
    { name: "timeout", label: "Timeout", fallback: "5s" },
    { name: "cache_ttl", label: "Cache lifetime", fallback: "30s" },
  ],
};

export const PARTS: Part[] = [
  {
    name: "host",
    label: "Host name",
    purpose: "Your own name and certificate on a shared TLS port",
    consequence: "The name is no longer served, and its certificate and key are deleted.",
    common: [
      { name: "name", label: "DNS name", required: true, help: "A new name needs the operator's approval." },
      { name: "cert", label: "Certificate chain", input: "block", help: "PEM. Default: the listener's certificate." },
      { name: "key", label: "Private key", input: "block", secret: true, help: "PEM, not encrypted." },
    ],
    advanced: [],
  },
  {
    name: "ca",
    label: "Client CA",
    purpose: "Accepts your client certificates under your host name",
    consequence: "Its certificates can no longer log in. Their connections are closed.",
    common: [
      { name: "ca", label: "CA certificates", input: "block", required: true, help: "PEM, at most 16." },
      {
        name: "crl",
        label: "Revocation lists",
        input: "block",
        help: "PEM, one for each issuing CA. Saving disconnects revoked clients.",
      },
    ],
    advanced: [
      {
        name: "rules",
        label: "Name mapping",
        input: "block",
        help: 'JSON. The first match applies. Example: [{"cn": "dev-*", "user": "%cn", "client_id": "%u"}]',
      },
      {
        name: "username_from",
        label: "User name if no rule matches",
        help: "cn, san or none. Default: cn without rules, none with rules.",
      },
    ],
  },
  {
    name: "jwt",
    label: "Token issuer",
    purpose: "Accepts your JSON web tokens as the password",
    consequence: "Its tokens can no longer log in. Their connections are closed.",
    common: [
      { name: "issuer", label: "Issuer", required: true, help: "The iss claim of its tokens." },
      { name: "algorithms", label: "Algorithms", input: "words", required: true, help: "Example: RS256, ES256" },
      { name: "audience", label: "Audiences", input: "words", required: true, help: "The aud claim, or * for any." },
      { name: "jwks_url", label: "JWKS URL", help: "Or use keys below." },
      { name: "public_key", label: "Public key", input: "block", help: "PEM." },
      { name: "secret", label: "Shared secret", secret: true, help: "For HS algorithms, at least 32 bytes." },
    ],
    advanced: [
      { name: "jwks", label: "Key set", input: "block", help: "JWKS with at most 16 public keys." },
      SERVER_CA,
      { name: "jwks_refresh", label: "Refresh interval", fallback: "5m" },
      { name: "jwks_pause", label: "Pause between fetches", fallback: "10s" },
      { name: "user_claim", label: "User claim", fallback: "sub" },
      { name: "client_id_claim", label: "Client ID claim" },
      { name: "groups_claim", label: "Groups claim" },
      { name: "attributes_claim", label: "Attributes claim" },
      { name: "superuser_claim", label: "Superuser claim" },
      { name: "acl_claim", label: "ACL claim" },
      { name: "leeway", label: "Clock skew", fallback: "0s" },
    ],
  },
  {
    name: "postgres",
    label: "PostgreSQL logins",
    purpose: "Looks password hashes up in your database",
    consequence: "Its users can no longer log in. Their connections are closed.",
    common: [
      { name: "url", label: "URL", required: true, help: "The operator must allow this destination." },
      { name: "username", label: "Database user", required: true },
      { name: "password", label: "Password", secret: true },
      {
        name: "query",
        label: "Query",
        input: "block",
        required: true,
        help: "Example: SELECT hash FROM devices WHERE name = $1",
      },
    ],
    advanced: [SERVER_CA, { name: "timeout", label: "Timeout", fallback: "5s" }],
  },
  {
    name: "http",
    label: "HTTP authenticator",
    purpose: "Asks your server about each login",
    consequence: "Its users can no longer log in. Their connections are closed.",
    ...HTTP_KEYS,
  },
  {
    name: "authorization",
    label: "HTTP authorization",
    purpose: "Asks your server about operations that the rules allow",
    consequence: "Your server is no longer asked, so clients can do everything that the rules allow.",
    common: [
      ...HTTP_KEYS.common,
      {
        name: "no_match",
        label: "If the server responds with ignore",
        input: ["deny", "allow"],
        help: "A failed request always denies.",
      },
    ],
    advanced: HTTP_KEYS.advanced,
  },
];
