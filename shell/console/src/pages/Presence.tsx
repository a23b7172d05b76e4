import { useScope } from "../app/scope";
import { FeatureSwitch } from "../ui/FeatureSwitch";
import { Note, Page } from "../ui/Page";
import { PageLink } from "../ui/PageLink";

export const PRESENCE_TEXT = {
  label: "Publish presence messages",
  description: "The broker updates a retained message at $presence/CLIENT_ID when a client connects or disconnects.",
};

export function Presence() {
  const { tenant } = useScope();
  const retainedLink = (filter: string, text: string) => (
    <Note>
      <PageLink page="topics" params={{ tenant, topic: filter, tab: "Retained messages" }}>
        {text}
      </PageLink>
    </Note>
  );
  return (
    <Page title="Presence" summary={`Lets applications of tenant ${tenant} see which clients are online.`}>
      <FeatureSwitch name="presence" {...PRESENCE_TEXT}>
        {retainedLink("$presence/#", "See the presence messages")}
      </FeatureSwitch>
      <FeatureSwitch
        name="sparkplug"
        label="Retain Sparkplug birth certificates"
        description="The broker retains each NBIRTH and DBIRTH under $sparkplug/certificates/. They stay if you turn this off."
      >
        {retainedLink("$sparkplug/certificates/#", "See the birth certificates")}
      </FeatureSwitch>
    </Page>
  );
}
