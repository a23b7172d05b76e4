import {
  Activity,
  BadgeCheck,
  Ban,
  Bell,
  Building2,
  Cable,
  CircleHelp,
  Eraser,
  Fingerprint,
  Flame,
  Gauge,
  History,
  KeyRound,
  ListTree,
  Network,
  Plug,
  Radio,
  Receipt,
  Rss,
  ScrollText,
  Send,
  Settings2,
  ShieldCheck,
  Split,
  UserRoundCog,
  UsersRound,
  Waypoints,
  type LucideIcon,
} from "lucide-react";
import type { ComponentType } from "react";
import { Accounts } from "../pages/accounts/Accounts";
import { Alarms } from "../pages/alarms/Alarms";
import { Audit } from "../pages/Audit";
import { Authenticators } from "../pages/authenticators/Authenticators";
import { Bans } from "../pages/bans/Bans";
import { Busiest } from "../pages/Busiest";
import { Clients } from "../pages/clients/Clients";
import { Cluster } from "../pages/Cluster";
import { Connectors } from "../pages/connectors/Connectors";
import { Erasures } from "../pages/erasures/Erasures";
import { Groups } from "../pages/groups/Groups";
import { Identity } from "../pages/identity/Identity";
import { Listeners } from "../pages/listeners/Listeners";
import { MqttClient } from "../pages/mqtt/MqttClient";
import { Overview } from "../pages/overview/Overview";
import { Presence } from "../pages/Presence";
import { Rules } from "../pages/rules/Rules";
import { Settings } from "../pages/settings/Settings";
import { Streams } from "../pages/streams/Streams";
import { Subscriptions } from "../pages/subscriptions/Subscriptions";
import { Limits } from "../pages/tenants/Limits";
import { Tenants } from "../pages/tenants/Tenants";
import { Tokens } from "../pages/Tokens";
import { Topics } from "../pages/topics/Topics";
import { Usage } from "../pages/Usage";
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

const MONITORS_ALL_TENANTS = ["overview", "alarms", "clients", "busiest"];

/** Whether the page can show only one tenant, so that the top bar cannot offer "All tenants". */
export const needsTenant = (path: string, params: URLSearchParams): boolean =>
  MONITORS_ALL_TENANTS.includes(path)
    ? params.has("client")
    : PAGES.some((page) => page.path === path && page.section !== "Administration");

export const PAGES: PageEntry[] = [
  { path: "overview", label: "Overview", section: "Monitor", Icon: Activity, View: Overview },
  { path: "alarms", label: "Alarms", section: "Monitor", Icon: Bell, View: Alarms },
  { path: "clients", label: "Clients", section: "Monitor", Icon: Plug, View: Clients },
  { path: "busiest", label: "Busiest", section: "Monitor", Icon: Flame, View: Busiest },
  { path: "subscriptions", label: "Subscriptions", section: "Monitor", Icon: Rss, View: Subscriptions },
  { path: "groups", label: "Groups", section: "Monitor", Icon: Split, View: Groups },
  { path: "topics", label: "Topics", section: "Monitor", Icon: ListTree, View: Topics },
  { path: "why", label: "Why", section: "Monitor", Icon: CircleHelp, View: Why },
  { path: "mqtt", label: "MQTT client", section: "Monitor", Icon: Send, View: MqttClient },
  { path: "users", label: "Users", section: "Tenant settings", Icon: UsersRound, View: Users },
  { path: "identity", label: "Identity", section: "Tenant settings", Icon: BadgeCheck, View: Identity },
  { path: "rules", label: "Rules", section: "Tenant settings", Icon: ShieldCheck, View: Rules },
  { path: "connectors", label: "Connectors", section: "Tenant settings", Icon: Waypoints, View: Connectors },
  { path: "streams", label: "Streams", section: "Tenant settings", Icon: History, View: Streams },
  { path: "presence", label: "Presence", section: "Tenant settings", Icon: Radio, View: Presence },
  { path: "limits", label: "Limits", section: "Tenant settings", Icon: Gauge, View: Limits },
  { path: "erasures", label: "Erasures", section: "Tenant settings", Icon: Eraser, View: Erasures },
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
  { path: "accounts", label: "Accounts", section: "Administration", Icon: UserRoundCog, View: Accounts },
  { path: "tokens", label: "Tokens", section: "Administration", Icon: KeyRound, View: Tokens },
  { path: "usage", label: "Usage", section: "Administration", Icon: Receipt, View: Usage },
  { path: "audit", label: "Audit", section: "Administration", Icon: ScrollText, View: Audit },
  { path: "cluster", label: "Cluster", section: "Administration", Icon: Network, View: Cluster, globalOnly: true },
  { path: "settings", label: "Settings", section: "Administration", Icon: Settings2, View: Settings, globalOnly: true },
];
