// Fields that several forms share.
import { NativeSelect, TextInput } from "@mantine/core";
import { useDebouncedCallback } from "@mantine/hooks";
import { Search } from "lucide-react";
import { useTenantNames } from "../api/tenants";
import { useScope } from "../app/scope";

const DAY_SECONDS = 86_400;
const LIFETIMES = [
  { value: "", label: "Never" },
  { value: "3600", label: "In 1 hour" },
  { value: String(DAY_SECONDS), label: "In 1 day" },
  ...[7, 30, 90, 365].map((days) => ({ value: String(days * DAY_SECONDS), label: `In ${days} days` })),
];

export const ExpiryField = () => <NativeSelect name="expires_in" label="Expires" data={LIFETIMES} />;

/** Hidden for a tenant token, whose tenant the server fills in. */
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

export function SearchField({ label, onSearch }: { label: string; onSearch: (text: string | undefined) => void }) {
  const search = useDebouncedCallback(onSearch, 250);
  return (
    <TextInput
      type="search"
      aria-label={label}
      placeholder={label}
      w={260}
      leftSection={<Search size={15} />}
      onChange={(event) => search(event.target.value || undefined)}
    />
  );
}
