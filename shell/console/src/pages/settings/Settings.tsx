import { Alert, Group } from "@mantine/core";
import { api, bodyOf, type Schemas } from "../../api/client";
import { useConsoleSettings } from "../../api/login";
import { useBranding } from "../../app/branding";
import { ErrorAlert, MissingEdges } from "../../ui/alerts";
import { Dialog, DialogButton, FormDialog } from "../../ui/dialog";
import { Heading, Note, Page } from "../../ui/Page";
import { Facts, Locked } from "../../ui/values";
import { BackupForm } from "./BackupForm";
import { BrandingForm } from "./BrandingForm";
import { ScheduledBackups } from "./ScheduledBackups";

async function reload() {
  const { items, missing }: Schemas["Page_Reloaded"] & { missing?: string[] | null } = await bodyOf(
    api.POST("/reload"),
  );
  return (
    <Dialog title="Reload result">
      <MissingEdges edges={missing} />
      {items.map(({ node, error, warnings }) => (
        <Alert
          key={node}
          className="wrap"
          color={error ? "red" : warnings.length ? "yellow" : "green"}
          title={`${node} ${error ? "keeps its previous" : "reloaded its"} configuration`}
        >
          {error ?? warnings.join("\n")}
        </Alert>
      ))}
    </Dialog>
  );
}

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
      <Heading>Scheduled backups</Heading>
      <ScheduledBackups />
    </Page>
  );
}
