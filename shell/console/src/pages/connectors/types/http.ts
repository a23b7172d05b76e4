import { CHATS } from "../chats";
import * as keys from "../keys";

export const http: keys.Definition = {
  label: "Webhook",
  schemes: ["http", "https"],
  example: "https://example.com/events",
  testScope: "The test checks only TCP and TLS. It sends no request, so it does not check the path or credentials.",
  canBeShared: true,
  common: [
    keys.USERNAME,
    keys.PASSWORD,
    { name: "token", label: "Bearer token", secret: true },
    keys.WHERE,
    keys.EACH,
    keys.fields(", or are the fields of an InfluxDB point"),
  ],
  advanced: {
    Protocol: [
      { name: "headers", label: "Headers", input: "lines", secret: true, help: "One name: value per line." },
      { name: "hmac_secret", label: "Signing secret", secret: true, help: "Key of the Mast-Signature header." },
      keys.CONCURRENCY,
    ],
    "OAuth 2.0 client credentials": [
      { name: "oauth_token_url", label: "Token URL", help: "Cannot be combined with a user name or bearer token." },
      {
        name: "oauth_auth",
        label: "Client authentication",
        input: ["basic", "body"],
        help: "Sends the ID and secret with basic authentication or in the body.",
      },
      { name: "oauth_client_id", label: "Client ID" },
      { name: "oauth_client_secret", label: "Client secret", secret: true },
      { name: "oauth_scope", label: "Scopes", help: "Separated by spaces." },
      { name: "oauth_audience", label: "Audience" },
    ],
    Messages: keys.messages(
      {
        name: "format",
        label: "Format",
        input: ["auto", "raw", "json", "jsoneachrow", "influx", ...Object.keys(CHATS)],
        help: "auto: json. jsoneachrow: ClickHouse. influx: line protocol. The others are chats, which take no client events.",
      },
      keys.EVENTS,
      keys.BATCH,
    ),
    "InfluxDB (format influx)": [
      { name: "measurement", label: "Measurement", fallback: "mqtt" },
      { name: "tags", label: "Tags", input: "lines", help: `${keys.FIELD_SYNTAX} Empty: the topic.` },
    ],
    Connection: keys.connection(keys.ROUND_ROBIN),
    TLS: keys.tls(),
  },
};
