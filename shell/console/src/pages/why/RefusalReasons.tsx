// The reasons for a refused login, each with a link to the settings behind it.
import { Box } from "@mantine/core";
import type { ReactNode } from "react";
import type { Schemas } from "../../api/client";
import { useScope } from "../../app/scope";
import { PageLink } from "../../ui/PageLink";

type Reason = Schemas["RefusedLogin"]["reasons"][number];

/** Splits the `detail` of a device's refusal, which has the form `by: why; by: why`. */
export function parseReasons(detail: string): Reason[] {
  return detail.split(/; (?=[\w-]+: )/).map((part) => {
    const [, by = "", why = part] = /^([\w-]+): (.*)$/s.exec(part) ?? [];
    return { by, why };
  });
}

interface Login {
  /** The user name as the client sent it. */
  user?: string | null;
  /** Defaults to the tenant on screen. */
  tenant?: string;
}

function SettingsLink({ by, user, tenant: own }: Login & { by: string }): ReactNode {
  const { tenant: onScreen, isGlobal } = useScope();
  const tenant = own ?? onScreen;
  const link = (page: string, params: Record<string, string> = { tenant }): ReactNode => (
    <PageLink page={page} params={params}>
      See {page}
    </PageLink>
  );
  switch (by) {
    case "password":
    case "SCRAM-SHA-256": {
      const name = user?.startsWith(`${tenant}:`) ? user.slice(tenant.length + 1) : user;
      return link("users", name ? { tenant, search: name } : { tenant });
    }
    case "jwt":
    case "http":
    case "postgres":
      return link("identity");
    case "certificate":
      return link(isGlobal ? "listeners" : "identity");
    case "anonymous":
    case "method":
      return isGlobal && link("listeners");
    case "ban":
      // Without a tenant, a global login also sees the bans for all tenants.
      return link("bans", {});
    case "limit":
      return link("limits");
    case "node":
      return isGlobal && link("cluster");
    default:
      return null;
  }
}

export function RefusalReasons({ reasons, ...login }: Login & { reasons: Reason[] }) {
  return reasons.map(({ by, why }, index) => (
    <Box key={index} miw={200}>
      {by && <b>{by}:</b>} {why}. <SettingsLink by={by} {...login} />
    </Box>
  ));
}
