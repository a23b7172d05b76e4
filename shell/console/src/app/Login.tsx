import { Button, Center, Code, Paper, Stack, Text, TextInput, Title } from "@mantine/core";
import { useMutation } from "@tanstack/react-query";
import { cache } from "../api/cache";
import { api } from "../api/client";
import { setToken } from "../api/token";
import { ErrorAlert } from "../ui/alerts";
import { submitHandler, type FormValues } from "../ui/form";
import { Logo } from "./Logo";

async function logIn(form: FormValues) {
  const token = form.text("token").trim();
  await api.GET("/scope", { headers: { Authorization: `Bearer ${encodeURIComponent(token)}` } });
  // The previous token may have had a wider scope.
  cache.removeQueries();
  setToken(token);
}

export function Login() {
  const login = useMutation({ mutationFn: logIn });
  return (
    <Center component="main" mih="100vh" p="md">
      <Paper withBorder shadow="sm" p="xl" w="100%" maw={420}>
        <form onSubmit={submitHandler(login.mutate)}>
          <Stack>
            <Logo />
            <Title order={1} size="h3">
              Log in to the console
            </Title>
            <TextInput name="token" label="API token" type="password" autoComplete="off" required autoFocus />
            <ErrorAlert error={login.error} />
            <Button type="submit" loading={login.isPending}>
              Log in
            </Button>
            <Text size="sm" c="dimmed">
              On its first start, mast writes a token to its log and to <Code>bootstrap-token</Code> in the data
              directory. If you lost yours, run <Code>mast token reset</Code>.
            </Text>
          </Stack>
        </form>
      </Paper>
    </Center>
  );
}
