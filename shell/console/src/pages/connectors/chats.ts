/** The chat services by webhook format. `hosts` recognizes their URLs. */
export const CHATS = {
  slack: { label: "Slack", hosts: /^hooks\.slack\.com$/ },
  discord: { label: "Discord", hosts: /(^|\.)discord(app)?\.com$/ },
  teams: { label: "Microsoft Teams", hosts: /\.(logic\.azure|powerplatform|webhook\.office)\.com$/ },
  google_chat: { label: "Google Chat", hosts: /^chat\.googleapis\.com$/ },
  ntfy: { label: "ntfy", hosts: /^ntfy\./ },
};

export function guessChat(url: string): string | undefined {
  const host = /^https?:\/\/([^/:?#]+)/.exec(url.trim().toLowerCase())?.[1] ?? "";
  return Object.entries(CHATS).find(([, { hosts }]) => hosts.test(host))?.[0];
}
