import { api } from "../../api/client";
import { Warning } from "../../ui/alerts";
import { formatBytes } from "../../ui/format";
import { PagedTable } from "../../ui/PagedTable";
import { Detail, Literal, Time } from "../../ui/values";
import { useActiveAlarms } from "../alarms/ActiveAlarms";

export function ScheduledBackups() {
  const failures = useActiveAlarms().data?.items.filter((alarm) => alarm.kind === "backup") ?? [];
  return (
    <>
      {failures.map(({ subject, message }) => (
        <Warning key={subject}>
          <span className="wrap">
            {subject}: {message}.
          </span>
        </Warning>
      ))}
      <PagedTable
        label="Scheduled backups"
        empty="No scheduled backups."
        load={() => api.GET("/backups")}
        columns={{
          Created: ({ created }) => <Time ms={created} />,
          File: ({ file, node }) => (
            <>
              <Literal>{file}</Literal>
              {node && <Detail>On {node}</Detail>}
            </>
          ),
          Size: ({ bytes }) => formatBytes(bytes),
        }}
      />
    </>
  );
}
