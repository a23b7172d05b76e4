import { Box } from "@mantine/core";
import { api, fieldError, ifMatch } from "../../api/client";
import { useScope } from "../../app/scope";
import { FormDialog } from "../../ui/dialog";
import type { FormValues } from "../../ui/form";
import { KeyField, readChange } from "../connectors/KeyField";
import type { Key } from "../connectors/keys";
import type { Part, View } from "./parts";

function parseRules(text: string): unknown {
  try {
    return JSON.parse(text);
  } catch (error) {
    throw fieldError("rules", (error as SyntaxError).message);
  }
}

/** Sets or edits a part. Only changed keys are sent. */
export function PartForm({ part, view }: { part: Part; view?: View }) {
  const { tenant } = useScope();
  const rules = view?.settings.rules;
  const current = { ...view?.settings, rules: rules && JSON.stringify(rules, null, 2) };

  function save(form: FormValues) {
    const changes = [...part.common, ...part.advanced].map((key) => {
      const change = readChange(key, current, form);
      return [key.name, key.name === "rules" && typeof change === "string" ? parseRules(change) : change] as const;
    });
    return api.PATCH("/tenants/{tenant}/identity/{name}", {
      params: { path: { tenant, name: part.name } },
      headers: ifMatch(view ?? { revision: 0 }),
      body: { settings: Object.fromEntries(changes) },
    });
  }

  const fields = (keys: Key[]) => (
    <div className="columns">
      {keys.map((key) => (
        <KeyField key={key.name} of={key} settings={current} />
      ))}
    </div>
  );
  return (
    <FormDialog title={part.label} submit={save}>
      {fields(part.common)}
      {part.advanced.length > 0 && (
        <details className="advanced">
          <summary>Advanced</summary>
          <Box mt="sm">{fields(part.advanced)}</Box>
        </details>
      )}
    </FormDialog>
  );
}
