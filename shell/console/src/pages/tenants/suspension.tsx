import { Alert, Group } from "@mantine/core";
import { api } from "../../api/client";
import { useScope } from "../../app/scope";
import { ConfirmButton, FormDialog, RowButton } from "../../ui/dialog";
import { TextInput } from "../../ui/inputs";

export function SuspendButton({ tenant }: { tenant: string }) {
  const params = { path: { tenant } };
  return (
    <ConfirmButton
      verb="Suspend"
      subject={tenant}
      submit={(form) => api.PUT("/tenants/{tenant}/suspension", { params, body: { reason: form.text("reason") } })}
    >
      Its clients are disconnected and refused, and its accounts and tokens can only read. Its data stays.
      <TextInput name="reason" label="Reason" description="The tenant can see it under Bans." data-autofocus />
    </ConfirmButton>
  );
}

export function ResumeButton({ tenant }: { tenant: string }) {
  if (!useScope().isGlobal) return null;
  return (
    <RowButton label="Resume">
      <FormDialog
        title={`Resume ${tenant}?`}
        verb="Resume"
        submit={() => api.DELETE("/tenants/{tenant}/suspension", { params: { path: { tenant } } })}
      >
        Its clients can connect again, and its accounts and tokens regain their roles.
      </FormDialog>
    </RowButton>
  );
}

export const SuspensionNotice = ({ tenant }: { tenant: string }) => (
  <Alert role="note" color="yellow" mb="lg" py="xs">
    <Group justify="space-between" gap="xs">
      <span>
        Tenant <b>{tenant}</b> is suspended. Its clients are refused, and its accounts and tokens can only read.
      </span>
      <ResumeButton tenant={tenant} />
    </Group>
  </Alert>
);
