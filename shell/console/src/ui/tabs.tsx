import { Stack, Tabs } from "@mantine/core";
import { useState, type ReactNode } from "react";
import { replaceParams, useRoute } from "../app/route";

interface Props {
  /** By label. Only the selected one is mounted, so the others do not poll. */
  tabs: Record<string, ReactNode>;
}

/** The tabs of a page. The selection is part of the URL. */
export function PageTabs({ tabs }: Props) {
  return <TabList tabs={tabs} chosen={useRoute().params.get("tab")} onChoose={(tab) => replaceParams({ tab })} />;
}

export function DialogTabs({ tabs }: Props) {
  const [chosen, setChosen] = useState<string | null>(null);
  return <TabList tabs={tabs} chosen={chosen} onChoose={setChosen} />;
}

function TabList({ tabs, chosen, onChoose }: Props & { chosen: string | null; onChoose: (label: string) => void }) {
  const labels = Object.keys(tabs);
  const selected = labels.find((label) => label === chosen) ?? labels[0] ?? "";
  // The values become element IDs, which cannot contain spaces.
  return (
    <Tabs
      value={encodeURIComponent(selected)}
      onChange={(value) => value && onChoose(decodeURIComponent(value))}
      keepMounted={false}
    >
      <Tabs.List mb="md">
        {labels.map((label) => (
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
