import { Radio, Stack } from "@mantine/core";
import { useQuery } from "@tanstack/react-query";
import { useState } from "react";
import { ON_DEMAND } from "../../api/cache";
import { api, ApiError, bodyOf, hasCode, type Schemas } from "../../api/client";
import { loadPage } from "../../api/paging";
import { Dialog, FormDialog } from "../../ui/dialog";
import type { FormValues } from "../../ui/form";
import { TextInput } from "../../ui/inputs";
import { PageLink } from "../../ui/PageLink";
import { Literal } from "../../ui/values";

function Revoked({ tenant, result: { user } }: { tenant: string; result: Schemas["Revoked"] }) {
  return (
    <Dialog title="Device revoked">
      <span>
        {user && (
          <>
            User <Literal>{user}</Literal> is banned too.{" "}
          </>
        )}
        To undo this, remove the entries under{" "}
        <PageLink page="bans" params={{ tenant }}>
          Bans
        </PageLink>
        .
      </span>
    </Dialog>
  );
}

async function sharesUser(tenant: string, client: string) {
  const device = await bodyOf(api.GET("/tenants/{tenant}/devices/{client}", { params: { path: { tenant, client } } }));
  const user = device.session?.user;
  if (!user) return false;
  const sessions = await loadPage(
    (page) => api.GET("/tenants/{tenant}/sessions", { params: { path: { tenant }, query: { ...page, user } } }),
    2,
  );
  return sessions.items.some((session) => session.client !== client);
}

export function RevokeForm({ tenant, client }: { tenant: string; client: string }) {
  // This only saves a step: the broker checks again, even for a device without a session.
  const { data: foundShared } = useQuery({
    queryKey: ["shares-user", tenant, client],
    queryFn: () => sharesUser(tenant, client),
    ...ON_DEMAND,
    gcTime: 0,
  });
  const [wasRefused, setWasRefused] = useState(false);
  const [isUserUnknown, setUserUnknown] = useState(false);
  const isShared = wasRefused || foundShared;

  function userChoice(form: FormValues) {
    if (isUserUnknown) return form.text("user") ? { user: form.text("user") } : { ban_user: false };
    return isShared ? { ban_user: form.text("ban") === "user" } : {};
  }

  async function revoke(form: FormValues) {
    const body = { reason: form.text("reason"), ...userChoice(form) };
    const params = { path: { tenant, client } };
    const result = await bodyOf(api.POST("/tenants/{tenant}/devices/{client}/revoke", { params, body })).catch(
      (error: Error) => {
        // The broker's hints name command-line flags.
        if (hasCode(error, "unknown_user")) {
          setUserUnknown(true);
          throw new ApiError("unknown_user", error.message, "Enter its user, then revoke again.");
        }
        if (!hasCode(error, "shared_user")) throw error;
        setWasRefused(true);
        throw new ApiError("shared_user", error.message, "Choose what to ban, then revoke again.");
      },
    );
    return <Revoked tenant={tenant} result={result} />;
  }

  return (
    <FormDialog danger title={`Revoke ${client} in ${tenant}?`} verb="Revoke" submit={revoke}>
      The device is disconnected and permanently banned{isShared ? "" : ", along with its user"}. Its data stays.
      <TextInput name="reason" label="Reason" data-autofocus />
      {isUserUnknown && <TextInput name="user" label="User" description="Leave it empty to ban only the client ID." />}
      {isShared && (
        <Radio.Group name="ban" label="Other clients share its user" required>
          <Stack gap="xs" mt="xs">
            <Radio
              required
              value="client"
              label="Ban only this client ID"
              description="Its credentials still work with another client ID, so rotate the password next."
            />
            <Radio
              required
              value="user"
              label="Ban the user and all its clients"
              description="The other clients are disconnected and refused too."
            />
          </Stack>
        </Radio.Group>
      )}
    </FormDialog>
  );
}
