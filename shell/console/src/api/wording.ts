// The broker's advice names commands, flags and routes. This replaces them with the console's own way.

const REPLACEMENTS: [string | RegExp, string][] = [
  [/--hash-format and --skip-existing \(API: [^)]*\)/g, '"Hash format" and "Skip existing users"'],
  ["--skip-existing (API: skip_existing)", '"Skip existing users"'],
  ["--hash-format (API: hash_format)", '"Hash format" in "Import CSV"'],
  [" or --quick-hashes (API: quick_hashes)", ""],
  ["with `mast user delete` (API: user-batch)", 'with "Delete selected"'],
  ["with `mast user create`", 'with "New user"'],
  ["with `mast plan create`, or choose one from `mast plan list`", "under Tenants > Plans, or choose another"],
  ["with `mast tenant set`", "under Tenants"],
  ["with `mast service set`", "under Backends > Services"],
  ["until `mast service rotate`", 'until you select "Rotate"'],
  ["runs `mast host approve`", "approves it under Access > Identity"],
  ["use `mast revoke`", "revoke it under Clients"],
  ["see `mast ban list`", "see Access > Bans"],
  ["`mast stream list` shows", "Messaging > Streams shows"],
  ["check `mast cluster status`", "check Broker > Cluster"],
  ["send `force` (`mast drain --force`)", 'select "Drain even if no other edge accepts clients"'],
  ["`mast drain NODE --undo`", '"Resume" under Broker > Cluster'],
  ["run `mast connector start`", 'select "Start connectors" under Backends'],
  [/`mast connector tenants \S+ --failing` shows/g, "its page under Backends shows"],
  [/use \/api\/v1\/connectors\/\S+, or `mast connector --shared`/g, "change it under Backends > All connectors"],
  [/use `mast authenticator chain`, or PUT \S+/g, "reorder them under Broker > Authenticators"],
  ["confirm it with `mast reload --yes`", "reload again and accept it"],
  ["until `mast reload --yes` confirms it", "until you reload again and accept it"],
  [/run `mast tenant delete ([\w-]+)`/g, "delete $1 under Tenants"],
  [", or send csrf_token from /api/v1/scope as X-CSRF-Token", ""],
  ["send JSON as /api/v1/openapi.json describes it", "check the values in this form"],
  ["send the parameters that /api/v1/openapi.json describes", "check the values on this page"],
  ["send a valid MQTT topic", "enter a valid MQTT topic"],
  ["send it without a port", "enter it without a port"],
];

export const inConsoleTerms = (text: string) =>
  REPLACEMENTS.reduce((result, [phrase, replacement]) => result.replaceAll(phrase, replacement), text);
