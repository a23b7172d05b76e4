// The parts that the forms for groups and streams share.
import { fieldError, hasCode, ifMatch, type Schemas } from "../../api/client";
import type { FormValues } from "../../ui/form";
import { TextInput } from "../../ui/inputs";

export type Declaration = Pick<Schemas["DeclarationView"], "name" | "settings" | "revision">;

/** Stores a form's stream or group in a plan instead of the tenant. An undefined setting has its default. */
export type SaveInPlan = (name: string, settings: Declaration["settings"]) => Promise<unknown>;

export const nameInUse = () => fieldError("name", "This name is already in use.");

export function readName(form: FormValues) {
  const name = form.text("name");
  if (!/^[\w-]{1,64}$/.test(name)) throw fieldError("name", "Use 1 to 64 of A-Z, a-z, 0-9, _ and -.");
  return name;
}

/** A setting as the text of an input. */
export const settingOf = (declaration: Declaration | undefined, key: string) =>
  String(declaration?.settings[key] ?? "");

/** Sends `put` so that it neither replaces another object of that name nor overwrites a concurrent edit. */
export async function saveDeclaration(
  form: FormValues,
  former: Declaration | undefined,
  put: (name: string, headers: Record<string, string>) => Promise<unknown>,
) {
  const name = readName(form);
  try {
    await put(name, ifMatch(former ?? { revision: 0 }));
  } catch (error) {
    throw !former && hasCode(error, "changed_meanwhile") ? nameInUse() : error;
  }
}

interface Props {
  former?: Declaration;
  /** Suggestions for a new object. */
  name?: string;
  filter?: string;
}

export function NameAndFilter({ former, name, filter }: Props) {
  const fixed = { required: true, readOnly: Boolean(former), variant: former ? "filled" : "default" };
  return (
    <>
      <TextInput name="name" label="Name" defaultValue={former?.name ?? name} data-autofocus {...fixed} />
      <TextInput
        name="filter"
        label="Topic filter"
        placeholder="site/#"
        defaultValue={former ? settingOf(former, "filter") : filter}
        {...fixed}
      />
    </>
  );
}
