import { Group } from "@mantine/core";
import { useConsoleSettings } from "../../api/login";
import { useBranding } from "../../app/branding";
import { ErrorAlert } from "../../ui/alerts";
import { DialogButton, FormDialog } from "../../ui/dialog";
import { Heading, Note, Page } from "../../ui/Page";
import { Facts, Locked } from "../../ui/values";
import { BackupForm } from "./BackupForm";
import { BrandingForm } from "./BrandingForm";
import { reload } from "./reload";
import { ScheduledBackups } from "./ScheduledBackups";
import { ScheduleForm } from "./ScheduleForm";

export function Settings() {
  const { data, error } = useConsoleSettings();
  const { name, color, logo } = useBranding();
  return (
    <Page title="Settings" summary="The console's appearance for all tenants, the configuration file and backups.">
      <ErrorAlert error={error} />
      <Group justify="space-between">
        <Heading>Branding</Heading>
        {data && (
          <DialogButton label="Edit branding" variant="default">
            <BrandingForm settings={data} />
          </DialogButton>
        )}
      </Group>
      <Facts
        facts={{ Name: name, Colour: color, Logo: logo ? <img className="logo" src={logo} alt={name} /> : "Default" }}
      />
      <Group justify="space-between" mt="md">
        <Heading>Configuration</Heading>
        <DialogButton label="Reload configuration" variant="default">
          <FormDialog title="Reload the configuration?" verb="Reload" submit={reload}>
            This node, or every edge of a cluster, reads its configuration and the files that it names again. A node
            that finds an error keeps its previous configuration.
          </FormDialog>
        </DialogButton>
      </Group>
      {data && (
        <Facts
          facts={{
            "Single sign-on": (
              <>
                {data.oidc ? "On" : "Off"} <Locked />
              </>
            ),
          }}
        />
      )}
      <Group justify="space-between" mt="md">
        <Heading>Backup</Heading>
        <DialogButton label="Download backup" variant="default">
          <BackupForm />
        </DialogButton>
      </Group>
      <Note>An admin can save the whole broker or one tenant to a file while clients stay connected.</Note>
      <Group justify="space-between">
        <Heading>Scheduled backups</Heading>
        <DialogButton label="Schedule backups" variant="default">
          <ScheduleForm />
        </DialogButton>
      </Group>
      <ScheduledBackups />
    </Page>
  );
}
