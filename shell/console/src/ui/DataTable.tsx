import { Checkbox, Group, Paper, Stack, Table, VisuallyHidden } from "@mantine/core";
import { Inbox } from "lucide-react";
import type { ReactNode } from "react";
import { Note } from "./Page";

/** Gives each row a checkbox. The selection can include items of other pages. */
export interface Selection<Item> {
  nameOf: (item: Item) => string;
  names: ReadonlySet<string>;
  onChange: (names: Set<string>) => void;
}

export interface TableProps<Item> {
  label: string;
  /** Shown instead of a table without rows. */
  empty: string;
  /** Cell renderers by column heading. */
  columns: Record<string, (item: Item, index: number) => ReactNode>;
  actions?: (item: Item, index: number) => ReactNode;
  /** Keeps keyboard focus on the same item when rows move. Default: the position. */
  rowKey?: (item: Item) => string | number;
  selection?: Selection<Item>;
  /** A last row across all columns. */
  footer?: ReactNode;
}

export const Empty = ({ children }: { children: string }) => (
  <Paper withBorder p="xl">
    <Stack align="center" ta="center" gap="xs" c="dimmed">
      <Inbox size={28} strokeWidth={1.5} />
      <Note>{children}</Note>
    </Stack>
  </Paper>
);

function SelectBox<Item>({ label, items, selection }: { label: string; items: Item[]; selection: Selection<Item> }) {
  const own = items.map(selection.nameOf);
  const count = own.filter((name) => selection.names.has(name)).length;
  const checked = count === own.length;
  function toggle(): void {
    const names = new Set(selection.names);
    own.forEach((name) => (checked ? names.delete(name) : names.add(name)));
    selection.onChange(names);
  }
  return (
    <Checkbox size="xs" aria-label={label} checked={checked} indeterminate={count > 0 && !checked} onChange={toggle} />
  );
}

export function DataTable<Item>({
  label,
  empty,
  columns,
  actions,
  rowKey,
  selection,
  footer,
  items,
}: TableProps<Item> & { items: Item[] }) {
  if (items.length === 0) return <Empty>{empty}</Empty>;
  return (
    <Paper withBorder className="table" role="region" aria-label={label} tabIndex={0}>
      <Table highlightOnHover horizontalSpacing="sm" verticalSpacing="xs">
        <Table.Thead>
          <Table.Tr>
            {selection && (
              <Table.Th w={36}>
                <SelectBox label="Select this page" items={items} selection={selection} />
              </Table.Th>
            )}
            {Object.keys(columns).map((heading) => (
              <Table.Th key={heading}>{heading}</Table.Th>
            ))}
            {actions && (
              <Table.Th>
                <VisuallyHidden>Actions</VisuallyHidden>
              </Table.Th>
            )}
          </Table.Tr>
        </Table.Thead>
        <Table.Tbody>
          {items.map((item, index) => (
            <Table.Tr key={rowKey?.(item) ?? index}>
              {selection && (
                <Table.Td>
                  <SelectBox label={`Select ${selection.nameOf(item)}`} items={[item]} selection={selection} />
                </Table.Td>
              )}
              {Object.entries(columns).map(([heading, cell]) => (
                <Table.Td key={heading} data-label={heading}>
                  {cell(item, index)}
                </Table.Td>
              ))}
              {actions && (
                <Table.Td className="actions">
                  <Group gap={4} justify="end" wrap="nowrap" miw="max-content">
                    {actions(item, index)}
                  </Group>
                </Table.Td>
              )}
            </Table.Tr>
          ))}
        </Table.Tbody>
      </Table>
      {footer && <div className="table-footer">{footer}</div>}
    </Paper>
  );
}
