import {
  Activity,
  Bell,
  Building2,
  Cable,
  CircleHelp,
  Gauge,
  ListTree,
  Plug,
  Send,
  Server,
  ShieldCheck,
  UserRoundCog,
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
import { Certificates } from "../pages/clients/Certificates";
import { Clients } from "../pages/clients/Clients";
import { Cluster } from "../pages/Cluster";
import { AllConnectors } from "../pages/connectors/AllConnectors";
import { Connectors } from "../pages/connectors/Connectors";
import { Enrollments, FactoryCodes } from "../pages/enrollments/Enrollments";
import { Erasures } from "../pages/erasures/Erasures";
import { Groups } from "../pages/groups/Groups";
import { Identity } from "../pages/identity/Identity";
import { Listeners } from "../pages/listeners/Listeners";
import { MqttClient } from "../pages/mqtt/MqttClient";
import { Overview } from "../pages/overview/Overview";
import { Plans } from "../pages/plans/Plans";
import { Presence } from "../pages/Presence";
import { Receipts } from "../pages/Receipts";
import { Rules } from "../pages/rules/Rules";
import { Services } from "../pages/services/Services";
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

export const SECTIONS = ["Monitor", "Troubleshoot", "Configure a tenant", "Administer"] as const;

interface PageEntry {
  path: string;
  label: string;
  View: ComponentType;
  /** It shows one tenant at a time. */
  perTenant?: boolean;
}

export interface MenuEntry {
  label: string;
  section: (typeof SECTIONS)[number];
  Icon: LucideIcon;
  globalOnly?: boolean;
  /** The entry opens the first page. Several pages are shown as tabs. */
  pages: [PageEntry, ...PageEntry[]];
}

export const findPage = (menu: MenuEntry[], path: string) =>
  menu.flatMap((entry) => entry.pages).find((page) => page.path === path);

/** Whether the page can show only one tenant, so that the top bar cannot offer "All tenants". */
export const needsTenant = (path: string, params: URLSearchParams): boolean =>
  params.has("client") || Boolean(findPage(MENU, path)?.perTenant);

/** The menu must fit a laptop's screen without scrolling, so add a new page as a tab. */
export const MENU: MenuEntry[] = [
  {
    label: "Overview",
    section: "Monitor",
    Icon: Activity,
    pages: [
      { path: "overview", label: "Overview", View: Overview },
      { path: "busiest", label: "Busiest", View: Busiest },
    ],
  },
  { label: "Alarms", section: "Monitor", Icon: Bell, pages: [{ path: "alarms", label: "Alarms", View: Alarms }] },
  {
    label: "Clients",
    section: "Monitor",
    Icon: Plug,
    pages: [
      { path: "clients", label: "Clients", View: Clients },
      { path: "subscriptions", label: "Subscriptions", View: Subscriptions, perTenant: true },
      { path: "certificates", label: "Certificates", View: Certificates },
      { path: "erasures", label: "Erasures", View: Erasures, perTenant: true },
    ],
  },
  {
    label: "Topics",
    section: "Monitor",
    Icon: ListTree,
    pages: [{ path: "topics", label: "Topics", View: Topics, perTenant: true }],
  },
  {
    label: "Why",
    section: "Troubleshoot",
    Icon: CircleHelp,
    pages: [{ path: "why", label: "Why", View: Why, perTenant: true }],
  },
  {
    label: "MQTT client",
    section: "Troubleshoot",
    Icon: Send,
    pages: [{ path: "mqtt", label: "MQTT client", View: MqttClient, perTenant: true }],
  },
  {
    label: "Access",
    section: "Configure a tenant",
    Icon: ShieldCheck,
    pages: [
      { path: "users", label: "Users", View: Users, perTenant: true },
      { path: "enrollments", label: "Enrollments", View: Enrollments, perTenant: true },
      { path: "rules", label: "Rules", View: Rules, perTenant: true },
      { path: "identity", label: "Identity", View: Identity, perTenant: true },
      { path: "bans", label: "Bans", View: Bans },
    ],
  },
  {
    label: "Messaging",
    section: "Configure a tenant",
    Icon: Waypoints,
    pages: [
      { path: "connectors", label: "Connectors", View: Connectors, perTenant: true },
      { path: "streams", label: "Streams", View: Streams, perTenant: true },
      { path: "groups", label: "Groups", View: Groups, perTenant: true },
      { path: "presence", label: "Presence", View: Presence, perTenant: true },
      { path: "receipts", label: "Receipts", View: Receipts, perTenant: true },
    ],
  },
  {
    label: "Limits",
    section: "Configure a tenant",
    Icon: Gauge,
    pages: [
      { path: "limits", label: "Limits", View: Limits, perTenant: true },
      { path: "usage", label: "Usage", View: Usage },
    ],
  },
  {
    label: "Tenants",
    section: "Administer",
    Icon: Building2,
    globalOnly: true,
    pages: [
      { path: "tenants", label: "Tenants", View: Tenants },
      { path: "plans", label: "Plans", View: Plans },
      { path: "factory-codes", label: "Factory codes", View: FactoryCodes },
    ],
  },
  {
    label: "Backends",
    section: "Administer",
    Icon: Cable,
    globalOnly: true,
    pages: [
      { path: "all-connectors", label: "All connectors", View: AllConnectors },
      { path: "services", label: "Services", View: Services },
    ],
  },
  {
    label: "Accounts",
    section: "Administer",
    Icon: UserRoundCog,
    pages: [
      { path: "accounts", label: "Accounts", View: Accounts },
      { path: "tokens", label: "Tokens", View: Tokens },
      { path: "audit", label: "Audit", View: Audit },
    ],
  },
  {
    label: "Broker",
    section: "Administer",
    Icon: Server,
    globalOnly: true,
    pages: [
      { path: "settings", label: "Settings", View: Settings },
      { path: "listeners", label: "Listeners", View: Listeners },
      { path: "authenticators", label: "Authenticators", View: Authenticators },
      { path: "cluster", label: "Cluster", View: Cluster },
    ],
  },
];
