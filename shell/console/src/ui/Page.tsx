import { Box, Center, Group, Loader, Stack, Text, Title } from "@mantine/core";
import { useDocumentTitle } from "@mantine/hooks";
import type { ReactNode } from "react";
import { useBranding } from "../app/branding";
import { printable } from "./printable";

interface Props {
  title: string;
  summary: ReactNode;
  actions?: ReactNode;
  children?: ReactNode;
}

export function Page({ title, summary, actions, children }: Props) {
  useDocumentTitle(printable(`${title} · ${useBranding().name}`));
  return (
    <Stack>
      <Group mb={4}>
        <Box flex="1 1 280px">
          <Title order={1} size="h2" className="wrap">
            {printable(title)}
          </Title>
          <Text component="div" size="sm" c="dimmed">
            {summary}
          </Text>
        </Box>
        {actions && <Group gap="xs">{actions}</Group>}
      </Group>
      {children}
    </Stack>
  );
}

export const Heading = ({ children }: { children: ReactNode }) => (
  <Title order={2} size="h5">
    {children}
  </Title>
);

export const Note = ({ children }: { children: ReactNode }) => (
  <Text size="sm" c="dimmed">
    {children}
  </Text>
);

export const Loading = () => (
  <Center p="xl" role="status" aria-label="Loading">
    <Loader size="sm" />
  </Center>
);
