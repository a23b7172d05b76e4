import { Group, Text } from "@mantine/core";
import { useBranding } from "./branding";

export function Logo() {
  const { name, logo } = useBranding();
  return (
    <Group gap={8} wrap="nowrap" flex={1} miw={28}>
      {logo ? (
        <img className="logo" src={logo} alt="" />
      ) : (
        <svg className="logo" viewBox="0 0 32 32" aria-hidden>
          <rect width="32" height="32" rx="8" fill="var(--brand-fill)" />
          <path d="M15 5v17H7zM17 9l8 13h-8zM8 24h16l-2 3H10z" fill="white" />
        </svg>
      )}
      <Text fw={700} size="xl" truncate>
        {name}
      </Text>
    </Group>
  );
}
