import { settingOf, type Declaration } from "../streams/declaration";

/** Labels by order key. `level` is followed by `:N`. */
export const ORDERS: Record<string, string> = {
  none: "None",
  topic: "By topic",
  publisher: "By publisher",
  level: "By topic level",
};

export function describeOrder(group?: Declaration) {
  if (group?.settings.single_active) return "Single active member";
  const [key = "", level] = (settingOf(group, "order") || "none").split(":");
  return [ORDERS[key] ?? key, level].filter(Boolean).join(" ");
}
