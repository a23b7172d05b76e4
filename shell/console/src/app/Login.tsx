import { Button, Center, Code, Divider, Paper, Stack, Title } from "@mantine/core";
import { useDocumentTitle } from "@mantine/hooks";
import { useMutation } from "@tanstack/react-query";
import { useEffect, useState } from "react";
import { ApiError, hasStatus } from "../api/client";
import { logIn, useConsoleSettings } from "../api/login";
import { ErrorAlert, Warning } from "../ui/alerts";
import type { FormValues } from "../ui/form";
import { Form, FormError, TextInput } from "../ui/inputs";
import { Note } from "../ui/Page";
import { printable } from "../ui/printable";
import { useBranding } from "./branding";
import { saveLinkedPage } from "./linkedPage";
import { Logo } from "./Logo";

const SSO_ERRORS = new Map([
  ["expired", "Single sign-on took too long, or did not start at the console's public URL. Try again."],
  ["denied", "The identity provider refused the login, or you cancelled it. The broker's log has the details."],
  [
    "provider",
    "The identity provider is unreachable, is not set up for this console, or sent an invalid response. The broker's log has the details.",
  ],
  [
    "no_role",
    "Your account has no role in this console. Ask an administrator for access, or use single sign-on again with another account.",
  ],
  ["group_overage", "You are in too many groups, so the identity provider sent none. Ask an administrator for help."],
  ["unavailable", "The broker cannot store logins at the moment. Try again, or use an API token."],
]);

/** Reads `?login_error=` and removes it, so that a reload does not repeat the message. */
function useSsoError() {
  const [code] = useState(() => new URLSearchParams(location.search).get("login_error"));
  useEffect(() => {
    if (code) history.replaceState(null, "", location.pathname + location.hash);
  }, [code]);
  return code && (SSO_ERRORS.get(code) ?? "Single sign-on failed.");
}

const FIRST_TOKEN_HINT =
  "The first token is in the file bootstrap-token in the broker's data directory. " +
  'It stops working once you replace it. If you have no working token, run "mast token reset".';

/** Replaces the broker's hint on a wrong token, which is written for API clients. */
async function logInByToken(token: string) {
  try {
    await logIn({ token });
  } catch (error) {
    if (!(error instanceof ApiError) || !hasStatus(error, 401)) throw error;
    throw new ApiError(error.code, error.message, FIRST_TOKEN_HINT, "token", error.status);
  }
}

function CredentialsForm({ byToken }: { byToken: boolean }) {
  const login = useMutation({
    mutationFn: (form: FormValues) =>
      byToken
        ? logInByToken(form.text("token").trim())
        : logIn({ name: form.text("name"), password: form.text("password") }),
  });
  return (
    <Form submit={login.mutate} error={login.error}>
      {byToken ? (
        <>
          <TextInput name="token" label="API token" type="password" required autoFocus />
          {!hasStatus(login.error, 401) && (
            <Note>
              On its first start, the broker writes a token to <Code>bootstrap-token</Code> in the data directory. If
              you lost yours, run <Code>mast token reset</Code>.
            </Note>
          )}
        </>
      ) : (
        <>
          <TextInput
            name="name"
            label="Name"
            description="For a tenant's account: TENANT:NAME"
            autoComplete="username"
            autoCapitalize="none"
            required
            autoFocus
          />
          <TextInput name="password" label="Password" type="password" autoComplete="current-password" required />
        </>
      )}
      <FormError />
      <Button type="submit" loading={login.isPending}>
        Log in
      </Button>
    </Form>
  );
}

/** `failure` is the reason why an existing login could not be checked. */
export function Login({ failure }: { failure: Error | null }) {
  const settings = useConsoleSettings().data;
  const [byToken, setByToken] = useState(!settings?.accounts);
  const ssoError = useSsoError();
  useDocumentTitle(printable(`Log in · ${useBranding().name}`));
  return (
    <Center component="main" mih="100vh" p="md">
      <Paper withBorder shadow="sm" p="xl" w="100%" maw={420}>
        <Stack>
          <Logo />
          <Title order={1} size="h3">
            Log in to the console
          </Title>
          <ErrorAlert error={failure} />
          {ssoError && <Warning>{ssoError}</Warning>}
          {settings?.oidc && (
            <>
              <Button component="a" href="api/v1/oidc-login" variant="light" onClick={saveLinkedPage}>
                Use single sign-on
              </Button>
              <Divider label="or" />
            </>
          )}
          <CredentialsForm key={String(byToken)} byToken={byToken} />
          <Button variant="subtle" fw={500} onClick={() => setByToken(!byToken)}>
            {byToken ? "Use a name and password" : "Use an API token"}
          </Button>
        </Stack>
      </Paper>
    </Center>
  );
}
