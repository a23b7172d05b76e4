import * as keys from "../keys";

export const local: keys.Definition = {
  label: "Local",
  schemes: ["local"],
  example: "local:",
  testScope: "A local connector has no server to test. Use the preview to try its expressions.",
  common: [
    {
      name: "to",
      label: "Allowed topics (to)",
      input: "lines",
      required: true,
      help: "One filter per line. A copy outside them becomes a dead letter. Example: state/#",
    },
    keys.WHERE,
    {
      name: "topic",
      label: "Topic of the copy",
      help: 'A CEL expression. Empty: the route sets it. Example: "state/" + levels[1]',
    },
    { name: "payload", label: "Payload of the copy", help: "A CEL expression, in place of fields. Empty: unchanged." },
    keys.fields(),
    { name: "delay", label: "Delay", fallback: "0s" },
    { name: "latest", label: "Skip messages that are replaced during the delay", input: "checkbox" },
    { name: "retain", label: "Retain every copy", input: "checkbox" },
  ],
  advanced: {
    Messages: keys
      .messages(
        { name: "each", label: "One copy per item (each)", help: "A CEL expression for a list or a map." },
        keys.BATCH,
      )
      .filter((key) => key.name !== "rate"),
    Connection: keys.connection().filter((key) => key.name !== "use_proxy"),
  },
};
