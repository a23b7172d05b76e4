import { Group } from "@mantine/core";
import { useScope } from "../app/scope";
import { FeatureSwitch } from "../ui/FeatureSwitch";
import { Heading, Note, Page } from "../ui/Page";
import { RefreshButton } from "../ui/RefreshButton";
import { RecentMessages } from "./topics/RecentMessages";

export const RECEIPTS_TEXT = {
  label: "Publish receipts",
  description:
    "For a QoS 1 or 2 message with the User Property mast-receipt, the broker publishes each receiver's outcome at $receipts/CLIENT_ID.",
};

export function Receipts() {
  const { tenant } = useScope();
  return (
    <Page title="Receipts" summary={`Lets applications of tenant ${tenant} learn whether a command has arrived.`}>
      <FeatureSwitch name="receipts" {...RECEIPTS_TEXT}>
        <Group justify="space-between">
          <Heading>Recent receipts</Heading>
          <RefreshButton />
        </Group>
        <RecentMessages filter="$receipts/#" />
        <Note>
          A command is delivered, rejected, expired or dropped. Without a receipt it is unconfirmed: the device may or
          may not have it.
        </Note>
      </FeatureSwitch>
    </Page>
  );
}
