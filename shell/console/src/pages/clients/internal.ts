// The broker's own sessions, for connectors, declared groups and alarms. Listeners refuse their client IDs.

export const isInternal = (client: string) => client.startsWith("$connector/");

/** The declared group that an internal session belongs to, if any. */
export const groupOf = (client: string) => /^\$connector\/\$group\/(.+)$/.exec(client)?.[1];
