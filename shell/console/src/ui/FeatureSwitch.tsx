import { useQuery } from "@tanstack/react-query";
import type { ReactNode } from "react";
import { api, bodyOf } from "../api/client";
import { useScope } from "../app/scope";
import { ErrorAlert } from "./alerts";
import { Loading } from "./Page";
import { SettingSwitch } from "./SettingSwitch";

interface Props {
  name: "presence" | "receipts" | "sparkplug";
  label: string;
  description: string;
  /** Shown while the feature is on. */
  children: ReactNode;
}

/** Turns a feature on or off for the tenant on screen. */
export function FeatureSwitch({ name, label, description, children }: Props) {
  const { tenant } = useScope();
  const params = { path: { tenant } };
  const route = `/tenants/{tenant}/${name}` as const;
  const queryKey = [name, tenant];
  const { data, error, isPending } = useQuery<{ enabled: boolean; owner?: string }>({
    queryKey,
    queryFn: () => bodyOf(api.GET(route, { params })),
  });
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
          save={(enabled) => api.PUT(route, { params, body: { enabled } })}
          queryKey={queryKey}
        />
      )}
      {data?.enabled && children}
    </>
  );
}
