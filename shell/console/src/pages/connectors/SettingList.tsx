import { DataTable } from "../../ui/DataTable";
import { yesNo } from "../../ui/format";
import { Detail, Literals } from "../../ui/values";
import { keysOf, typeOf, type Connector } from "./types";

const linesOf = (value: unknown) => [value].flat().flatMap((item) => String(item).trimEnd().split("\n"));

/** A connector's settings, with the labels and in the order of its form. */
export function SettingList({ connector }: { connector: Connector }) {
  const { settings } = connector;
  const { common, advanced } = keysOf(typeOf(connector), { isShared: Boolean(connector.shared) });
  const keys = [...common, ...advanced.flatMap((group) => group.keys)];
  const labels = new Map(keys.map(({ name, label }) => [name, label]));
  // The configuration file has keys that the form lacks, such as those that name a file.
  const names = [...new Set([...labels.keys(), ...Object.keys(settings)])].filter((name) => name in settings);
  return (
    <DataTable
      label="Settings"
      empty="No settings."
      items={names}
      columns={{
        Setting: (name) => (
          <>
            {labels.get(name) ?? name}
            {labels.has(name) && <Detail>{name}</Detail>}
          </>
        ),
        Value(name) {
          const value = settings[name];
          return typeof value === "boolean" ? yesNo(value) : <Literals values={linesOf(value)} />;
        },
      }}
    />
  );
}
