import { Group, Text } from "@mantine/core";

export function Logo() {
  return (
    <Group gap={8} wrap="nowrap" mr="auto">
      <svg width="28" height="28" viewBox="0 0 32 32" aria-hidden>
        <rect width="32" height="32" rx="8" fill="#3b5bdb" />
        <path d="M15 5v17H7zM17 9l8 13h-8zM8 24h16l-2 3H10z" fill="white" />
      </svg>
      <Text fw={700} size="xl">
        mast
      </Text>
    </Group>
  );
}
