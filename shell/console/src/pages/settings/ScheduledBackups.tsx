import { api } from "../../api/client";
import { formatBytes } from "../../ui/format";
import { PagedTable } from "../../ui/PagedTable";
import { Detail, Literal, Time } from "../../ui/values";

export function ScheduledBackups() {
  return (
    <PagedTable
      label="Scheduled backups"
      empty="No scheduled backups. Set backup.dir in the configuration file to turn them on. If it is set, check the alarms."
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
  );
}
