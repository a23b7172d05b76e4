// Fields that several forms share.
import { useDebouncedCallback } from "@mantine/hooks";
import { Search } from "lucide-react";
import { useTenantNames } from "../api/tenants";
import { useScope, type Role } from "../app/scope";
import { NativeSelect, TextInput } from "./inputs";

const DAY_SECONDS = 86_400;
const LIFETIMES = [
  { value: "3600", label: "In 1 hour" },
  { value: String(DAY_SECONDS), label: "In 1 day" },
  ...[7, 30, 90, 365].map((days) => ({ value: String(days * DAY_SECONDS), label: `In ${days} days` })),
];

export const ExpiryField = () => (
  <NativeSelect name="expires_in" label="Expires" data={[{ value: "", label: "Never" }, ...LIFETIMES]} />
);

/** Like `ExpiryField`, for something that must expire. */
export const DeadlineField = ({ label }: { label: string }) => (
  <NativeSelect name="expires_in" label={label} data={LIFETIMES} defaultValue={7 * DAY_SECONDS} />
);

/** Hidden for a tenant's login, whose tenant the server fills in. */
export function TenantField({ initial = "" }: { initial?: string }) {
  const { isGlobal } = useScope();
  const names = useTenantNames().data ?? [];
  const choices = [...new Set([...names, initial])].filter(Boolean);
  return (
    isGlobal && (
      <NativeSelect
        name="tenant"
        label="Tenant"
        defaultValue={initial}
        data={[{ value: "", label: "All tenants" }, ...choices]}
      />
    )
  );
}

interface SearchProps {
  label: string;
  initial?: string | null;
  onSearch: (text: string | undefined) => void;
}

export function SearchField({ label, initial, onSearch }: SearchProps) {
  const search = useDebouncedCallback(onSearch, 350);
  return (
    <TextInput
      type="search"
      aria-label={label}
      placeholder={label}
      defaultValue={initial ?? ""}
      flex="1 1 220px"
      maw={360}
      leftSection={<Search size={15} />}
      onChange={(event) => search(event.target.value || undefined)}
    />
  );
}

export const ROLE_SUMMARIES: Record<Role, string> = {
  viewer: "reads and subscribes",
  operator: "reads, publishes and acts on clients",
  admin: "has full access, including settings and credentials",
};

export function RoleField({ initial }: { initial: Role }) {
  const roles = Object.entries(ROLE_SUMMARIES).map(([value, summary]) => ({ value, label: `${value}: ${summary}` }));
  return <NativeSelect name="role" label="Role" data={roles} defaultValue={initial} />;
}

interface ChoiceProps<Value> {
  label: string;
  /** Values by their text. The first is selected initially. */
  options: Record<string, Value>;
  onChoose: (value: Value) => void;
}

export function Choice<Value>({ label, options, onChoose }: ChoiceProps<Value>) {
  return (
    <NativeSelect
      aria-label={label}
      data={Object.keys(options)}
      onChange={(event) => onChoose(options[event.target.value] as Value)}
    />
  );
}
