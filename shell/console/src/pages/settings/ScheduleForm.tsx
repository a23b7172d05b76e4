import { CopyButton } from "../../ui/CopyButton";
import { FormDialog } from "../../ui/dialog";
import type { FormValues } from "../../ui/form";
import { NativeSelect, TextInput } from "../../ui/inputs";
import { Note } from "../../ui/Page";
import { CodeBlock } from "../../ui/values";
import { reload } from "./reload";

const INTERVALS = [
  { value: "1h", label: "Every hour" },
  { value: "6h", label: "Every 6 hours" },
  { value: "1d", label: "Every day" },
  { value: "7d", label: "Every week" },
];

function Instructions({ section }: { section: string }) {
  return (
    <FormDialog title="Add the schedule to the configuration file" verb="Reload configuration" submit={reload}>
      Nothing is scheduled yet. Put these lines at the end of the file, or in place of its [backup] section. Then
      reload.
      <CodeBlock>{section}</CodeBlock>
      <CopyButton value={section} variant="default" />
      <Note>
        The first backup appears in the list once it is written. With the packaged systemd unit, add the directory to
        ReadWritePaths. In a cluster, change the file of one edge.
      </Note>
    </FormDialog>
  );
}

async function showSection(form: FormValues) {
  const lines = [
    "[backup]",
    `dir = ${JSON.stringify(form.text("dir").trim())}`,
    `interval = "${form.text("interval")}"`,
    `keep = ${form.number("keep")}`,
  ];
  return <Instructions section={lines.join("\n")} />;
}

/** Only the configuration file can set the schedule, so this form writes the lines for it. */
export const ScheduleForm = () => (
  <FormDialog title="Schedule backups" verb="Show the configuration" submit={showSection}>
    <TextInput
      name="dir"
      label="Directory"
      description="It must exist and be writable by the broker, preferably on another disk."
      placeholder="/var/backups/mast"
      pattern=".*\S.*"
      required
      data-autofocus
    />
    <div className="columns">
      <NativeSelect name="interval" label="Interval" data={INTERVALS} defaultValue="1d" />
      <TextInput name="keep" label="Backups to keep" type="number" min={1} max={1000} defaultValue={7} required />
    </div>
  </FormDialog>
);
