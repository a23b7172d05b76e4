import { Alert, Stack } from "@mantine/core";
import { CircleHelp } from "lucide-react";
import type { Schemas } from "../../api/client";
import { Time } from "../../ui/values";

const capitalize = (text: string) => text.charAt(0).toUpperCase() + text.slice(1);

/** Shows the broker's UTC times in the browser's zone, like all others on the page. */
function withLocalTimes(text: string) {
  const parts = text.split(/(?<= (?:at|since|until) )(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\dZ)/);
  return parts.map((part, index) => (index % 2 === 0 ? part : <Time key={index} ms={Date.parse(part)} />));
}

/** The known causes of a device's lost messages, the most likely first. */
export function Findings({ device: { findings } }: { device: Schemas["DeviceView"] }) {
  return (
    <Alert
      role="region"
      color={findings.length > 0 ? "yellow" : "gray"}
      icon={<CircleHelp size={18} />}
      title="Why do its messages not arrive?"
    >
      {findings.length === 0 &&
        "The broker knows of no cause. Check the page of the receiving client, or start a packet trace."}
      <Stack gap={4}>
        {findings.map(({ text }, index) => (
          <div key={index} className="wrap">
            {withLocalTimes(capitalize(text))}.
          </div>
        ))}
      </Stack>
    </Alert>
  );
}
