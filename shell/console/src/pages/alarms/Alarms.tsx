import { api } from "../../api/client";
import { describeTenants, useTenantFilter } from "../../app/scope";
import { DialogButton } from "../../ui/dialog";
import { formatAge, formatDuration } from "../../ui/format";
import { Heading, Note, Page } from "../../ui/Page";
import { PagedTable } from "../../ui/PagedTable";
import { Detail, Status, Time } from "../../ui/values";
import { ActiveAlarms } from "./ActiveAlarms";
import { AlarmText } from "./AlarmText";
import { Destinations } from "./Destinations";
import { WebhookForm } from "./WebhookForm";

export function Alarms() {
  const tenant = useTenantFilter();
  return (
    <Page
      title="Alarms"
      summary={`Active and past alarms of ${describeTenants(tenant)}.`}
      actions={
        <DialogButton label="Send alarms to a chat or webhook" variant="default">
          <WebhookForm />
        </DialogButton>
      }
    >
      <ActiveAlarms tenant={tenant} none={<Status color="green">No active alarms</Status>} />
      <Destinations />
      <Heading>Last 30 days</Heading>
      <PagedTable
        label="Past alarms"
        empty="No alarms recorded."
        inputs={[tenant]}
        load={(page) => api.GET("/alarm-history", { params: { query: { ...page, tenant } } })}
        columns={{
          Raised: (alarm) => <Time ms={alarm.since} />,
          Severity: ({ critical }) => (
            <Status color={critical ? "red" : "yellow"}>{critical ? "Critical" : "Warning"}</Status>
          ),
          Alarm: (alarm) => (
            <>
              <AlarmText alarm={alarm} />
              {alarm.node && <Detail>Raised by {alarm.node}</Detail>}
            </>
          ),
          Duration: ({ since, until }) => (until ? formatDuration(until - since) : formatAge(since)),
          Cleared: (alarm) => <Time ms={alarm.until} absent="Not yet" />,
        }}
      />
      <Note>Alarms are recorded every 15 seconds, so a shorter one may be missing.</Note>
    </Page>
  );
}
