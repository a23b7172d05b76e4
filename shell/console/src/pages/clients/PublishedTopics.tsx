import type { Schemas } from "../../api/client";
import { DataTable } from "../../ui/DataTable";
import { formatCount } from "../../ui/format";
import { Status, Time } from "../../ui/values";
import { TopicLink } from "../topics/TopicLink";
import { ClientLink } from "./ClientLink";

export const PublishedTopics = ({ device }: { device: Schemas["DeviceView"] }) => (
  <DataTable
    label="Published topics"
    empty="No recent messages from this client."
    items={device.topics ?? []}
    rowKey={({ topic }) => topic}
    columns={{
      Topic: ({ topic }) => <TopicLink topic={topic} />,
      Subscribers: ({ subscribed, offline_subscriber }) =>
        offline_subscriber ? (
          <>
            <ClientLink client={offline_subscriber} /> is offline
          </>
        ) : subscribed == null ? (
          "Unknown"
        ) : (
          <Status color={subscribed ? "green" : "yellow"}>{subscribed ? "Yes" : "None"}</Status>
        ),
      Messages: ({ messages }) => formatCount(messages),
      Last: ({ last }) => <Time ms={last} />,
    }}
  />
);
