import { Stack, Tabs } from "@mantine/core";
import { useState, type ReactNode } from "react";

interface Props {
  tabs: Record<string, ReactNode>;
  initial?: string | null;
  onChange?: (label: string) => void;
}

/** Tabs by label. Only the selected one is mounted, so the others do not poll. */
export function TabSet({ tabs, initial, onChange }: Props) {
  const [chosen, setChosen] = useState<string | null>(initial ? encodeURIComponent(initial) : null);
  // The values become element IDs, which cannot contain spaces.
  const values = Object.keys(tabs).map(encodeURIComponent);
  function choose(value: string | null) {
    setChosen(value);
    if (value) onChange?.(decodeURIComponent(value));
  }
  return (
    <Tabs value={values.find((value) => value === chosen) ?? values[0]} onChange={choose} keepMounted={false}>
      <Tabs.List mb="md">
        {Object.keys(tabs).map((label) => (
          <Tabs.Tab key={label} value={encodeURIComponent(label)}>
            {label}
          </Tabs.Tab>
        ))}
      </Tabs.List>
      {Object.entries(tabs).map(([label, content]) => (
        <Tabs.Panel key={label} value={encodeURIComponent(label)}>
          <Stack>{content}</Stack>
        </Tabs.Panel>
      ))}
    </Tabs>
  );
}
