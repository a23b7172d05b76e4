import {
  Activity,
  Ban,
  Building2,
  Cable,
  CircleHelp,
  Fingerprint,
  Gauge,
  KeyRound,
  Network,
  Pin,
  Plug,
  Rss,
  ScrollText,
  ShieldCheck,
  UsersRound,
  type LucideIcon,
} from "lucide-react";
import type { ComponentType } from "react";
import { Audit } from "../pages/Audit";
import { Authenticators } from "../pages/authenticators/Authenticators";
import { Bans } from "../pages/bans/Bans";
import { Clients } from "../pages/clients/Clients";
import { Subscriptions } from "../pages/clients/Subscriptions";
import { Cluster } from "../pages/Cluster";
import { Listeners } from "../pages/listeners/Listeners";
import { Overview } from "../pages/overview/Overview";
import { Retained } from "../pages/retained/Retained";
import { Rules } from "../pages/rules/Rules";
import { Limits } from "../pages/tenants/Limits";
import { Tenants } from "../pages/tenants/Tenants";
import { Tokens } from "../pages/Tokens";
import { Users } from "../pages/users/Users";
import { Why } from "../pages/why/Why";

export const SECTIONS = ["Monitor", "Tenant settings", "Administration"] as const;

export interface PageEntry {
  path: string;
  label: string;
  section: (typeof SECTIONS)[number];
  Icon: LucideIcon;
  View: ComponentType;
  globalOnly?: boolean;
}

export const PAGES: PageEntry[] = [
  { path: "overview", label: "Overview", section: "Monitor", Icon: Activity, View: Overview },
  { path: "clients", label: "Clients", section: "Monitor", Icon: Plug, View: Clients },
  { path: "subscriptions", label: "Subscriptions", section: "Monitor", Icon: Rss, View: Subscriptions },
  { path: "retained", label: "Retained", section: "Monitor", Icon: Pin, View: Retained },
  { path: "why", label: "Why", section: "Monitor", Icon: CircleHelp, View: Why },
  { path: "users", label: "Users", section: "Tenant settings", Icon: UsersRound, View: Users },
  { path: "rules", label: "Rules", section: "Tenant settings", Icon: ShieldCheck, View: Rules },
  { path: "limits", label: "Limits", section: "Tenant settings", Icon: Gauge, View: Limits },
  { path: "tenants", label: "Tenants", section: "Administration", Icon: Building2, View: Tenants, globalOnly: true },
  {
    path: "authenticators",
    label: "Authenticators",
    section: "Administration",
    Icon: Fingerprint,
    View: Authenticators,
    globalOnly: true,
  },
  { path: "listeners", label: "Listeners", section: "Administration", Icon: Cable, View: Listeners, globalOnly: true },
  { path: "bans", label: "Bans", section: "Administration", Icon: Ban, View: Bans },
  { path: "tokens", label: "Tokens", section: "Administration", Icon: KeyRound, View: Tokens },
  { path: "audit", label: "Audit", section: "Administration", Icon: ScrollText, View: Audit },
  { path: "cluster", label: "Cluster", section: "Administration", Icon: Network, View: Cluster, globalOnly: true },
];
