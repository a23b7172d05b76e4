// A restored copy holds its connectors until an operator starts them. The API reports that as an alarm.

export const isHold = ({ kind, subject }: { kind: string; subject: string }) =>
  kind === "restore" && subject === "$connectors";

/** It replaces the alarm's message, which names a command. */
export const HOLD_TEXT = "Connectors are off, because this broker is a restored copy";
