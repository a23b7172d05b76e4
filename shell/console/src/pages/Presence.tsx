import { useQuery } from "@tanstack/react-query";
import { api, bodyOf } from "../api/client";
import { useUpgradeHint, type Feature } from "../api/formatLevel";
import { useScope } from "../app/scope";
import { ErrorAlert, Warning } from "../ui/alerts";
import { Loading, Note, Page } from "../ui/Page";
import { PageLink } from "../ui/PageLink";
import { SettingSwitch } from "../ui/SettingSwitch";

export const PRESENCE_TEXT = {
  label: "Publish presence messages",
  description: "The broker updates a retained message at $presence/CLIENT_ID when a client connects or disconnects.",
};

interface FeatureProps {
  name: "presence" | "sparkplug";
  feature: Feature;
  label: string;
  description: string;
  /** Matches the retained messages that the feature publishes. */
  filter: string;
  linkText: string;
}

function FeatureSwitch({ name, feature, label, description, filter, linkText }: FeatureProps) {
  const { tenant } = useScope();
  const params = { path: { tenant } };
  const route = `/tenants/{tenant}/${name}` as const;
  const queryKey = [name, tenant];
  const { data, error, isPending } = useQuery<{ enabled: boolean; owner?: string }>({
    queryKey,
    queryFn: () => bodyOf(api.GET(route, { params })),
  });
  // Turning a feature off works at every format level.
  const upgradeHint = useUpgradeHint(data?.enabled === false ? feature : undefined);
  return (
    <>
      <ErrorAlert error={error} />
      {isPending && <Loading />}
      {data && (
        <SettingSwitch
          label={label}
          description={description}
          enabled={data.enabled}
          owner={data.owner}
          disabled={Boolean(upgradeHint)}
          save={(enabled) => api.PUT(route, { params, body: { enabled } })}
          queryKey={queryKey}
        />
      )}
      {upgradeHint && <Warning>{upgradeHint}</Warning>}
      {data?.enabled && (
        <Note>
          <PageLink page="topics" params={{ tenant, topic: filter, tab: "Retained messages" }}>
            {linkText}
          </PageLink>
        </Note>
      )}
    </>
  );
}

export function Presence() {
  const { tenant } = useScope();
  return (
    <Page title="Presence" summary={`Lets applications of tenant ${tenant} see which clients are online.`}>
      <FeatureSwitch
        name="presence"
        feature="Presence messages"
        {...PRESENCE_TEXT}
        filter="$presence/#"
        linkText="See the presence messages"
      />
      <FeatureSwitch
        name="sparkplug"
        feature="Sparkplug certificates"
        label="Retain Sparkplug birth certificates"
        description="The broker retains each NBIRTH and DBIRTH under $sparkplug/certificates/. They stay if you turn this off."
        filter="$sparkplug/certificates/#"
        linkText="See the birth certificates"
      />
    </Page>
  );
}
