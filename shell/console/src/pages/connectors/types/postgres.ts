import * as keys from "../keys";

export const postgres: keys.Definition = {
  label: "PostgreSQL",
  schemes: ["postgres", "postgresql"],
  example: "postgres://db.example.com:5432/iot?sslmode=verify-full",
  testScope: "The test logs in and checks the table, its columns and its unique key. It inserts no row.",
  canBeShared: true,
  common: [
    { ...keys.USERNAME, required: true },
    keys.PASSWORD,
    { name: "table", label: "Table", fallback: "mqtt_messages", help: "NAME or SCHEMA.NAME. It must exist." },
    keys.WHERE,
    keys.EACH,
    {
      name: "columns",
      label: "Columns",
      input: "lines",
      help: `${keys.FIELD_SYNTAX} id and time are added. Empty: the default table. Example: device=levels[1]`,
    },
    {
      name: "upsert",
      label: "Upsert key",
      input: "lines",
      help: "One column per line. The table keeps the newest row for each key. Empty: a row per message.",
    },
  ],
  advanced: {
    Protocol: [keys.CONCURRENCY],
    Messages: keys.messages(keys.BATCH),
    Connection: keys.connection(keys.ROUND_ROBIN),
    TLS: keys.tls(),
  },
};
