// Displays of single values, for table cells and detail views.
import { Badge, Box, Code, Paper, Progress, Text } from "@mantine/core";
import { Lock } from "lucide-react";
import type { ReactNode } from "react";
import { formatCount } from "./format";
import { printable } from "./printable";

/** An identifier or topic, with its spaces intact and its line breaks and tabs escaped. */
export const Literal = ({ children }: { children?: string | null }) => (
  <span className="literal">{printable(children || "–")}</span>
);

/** Like `Literal`, with one value per line. */
export const Literals = ({ values }: { values: string[] }) => (
  <span className="literal">{values.map(printable).join("\n") || "–"}</span>
);

/** The second line of a cell. */
export const Detail = ({ children }: { children: ReactNode }) => (
  <Text size="xs" c="dimmed" miw="max-content">
    {children}
  </Text>
);

export const CodeBlock = ({ children }: { children: string }) => (
  <Code block className="wrap" p="sm">
    {children}
  </Code>
);

export function Status({
  color,
  children,
}: {
  color: "green" | "red" | "yellow" | "blue" | "gray";
  children: ReactNode;
}) {
  return (
    <Badge variant="light" color={color} tt="none" fw={600} fz={12} miw="max-content">
      {children}
    </Badge>
  );
}

export const ConnectionState = ({ connected }: { connected: boolean }) => (
  <Status color={connected ? "green" : "gray"}>{connected ? "Connected" : "Offline"}</Status>
);

export const Locked = ({ by = "Configuration file" }: { by?: string }) => (
  <Status color="gray">
    <Lock size={10} /> {by}
  </Status>
);

/** The badge that replaces an object's edit buttons. Undefined if its owner allows changes. */
export function lockOf(owner?: string | null): ReactNode {
  if (owner === "file") return <Locked />;
  return owner === "plan" ? <Locked by="Plan" /> : undefined;
}

export function Time({ ms, absent = "–", dateOnly }: { ms?: number | null; absent?: string; dateOnly?: boolean }) {
  return ms ? (
    <time>
      {new Date(ms).toLocaleString(undefined, {
        dateStyle: "medium",
        timeStyle: dateOnly ? undefined : "medium",
        hourCycle: "h23",
      })}
    </time>
  ) : (
    absent
  );
}

interface MeterProps {
  label: string;
  used?: number | null;
  limit?: number | null;
  format?: (value: number) => string;
}

/** Usage, with a bar if there is a limit. */
export function Meter({ label, used, limit, format = formatCount }: MeterProps) {
  if (used == null) return "–";
  if (limit == null) return format(used);
  const percent = used >= limit ? 100 : (100 * used) / limit;
  return (
    <Box miw={100} maw={180}>
      {format(used)} of {format(limit)}
      <Progress aria-label={label} size="sm" value={percent} color={percent >= 90 ? "red" : "blue"} />
    </Box>
  );
}

/** Labelled values; `undefined` and `null` are omitted. */
export function Facts({ facts }: { facts: Record<string, ReactNode> }) {
  return (
    <Paper withBorder p="md">
      <dl className="facts">
        {Object.entries(facts)
          .filter(([, value]) => value != null)
          .map(([label, value]) => (
            <div key={label}>
              <Text component="dt" size="xs" c="dimmed">
                {label}
              </Text>
              <Text component="dd" size="sm" className="wrap">
                {value}
              </Text>
            </div>
          ))}
      </dl>
    </Paper>
  );
}
