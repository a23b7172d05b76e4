import { Stack, Tabs } from "@mantine/core";
import type { ReactNode } from "react";

/** Tabs by label. Only the selected one is mounted, so the others do not poll. */
export function TabSet({ tabs }: { tabs: Record<string, ReactNode> }) {
  return (
    <Tabs defaultValue="0" keepMounted={false}>
      <Tabs.List mb="md">
        {Object.keys(tabs).map((label, index) => (
          <Tabs.Tab key={label} value={String(index)}>
            {label}
          </Tabs.Tab>
        ))}
      </Tabs.List>
      {Object.entries(tabs).map(([label, content], index) => (
        <Tabs.Panel key={label} value={String(index)}>
          <Stack>{content}</Stack>
        </Tabs.Panel>
      ))}
    </Tabs>
  );
}
