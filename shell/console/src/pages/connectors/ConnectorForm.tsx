import { Box, Divider, Stack } from "@mantine/core";
import { Fragment, useState } from "react";
import { fieldError } from "../../api/client";
import { FormDialog } from "../../ui/dialog";
import type { FormValues } from "../../ui/form";
import { NativeSelect, TextInput } from "../../ui/inputs";
import { Note } from "../../ui/Page";
import { HIDDEN, KeyField, readChange } from "./KeyField";
import type { Key } from "./keys";
import { Preview } from "./Preview";
import { changeConnector, createConnector } from "./requests";
import { subscriptionsOf } from "./subscriptions";
import { keysOf, typeOf, TYPES, type Connector, type ConnectorType } from "./types";

/** A new connector is previewed under this name. Its own may be missing, or taken, which would merge in other settings. */
const UNUSED_NAME = `unsaved-${Math.random().toString(36).slice(2)}`;

/** The broker derives the type from the scheme, so another scheme would not fit the form's keys. */
export function checkSchemes(type: ConnectorType, urls: string[]) {
  const prefixes = TYPES[type].schemes.map((scheme) => (type === "local" ? `${scheme}:` : `${scheme}://`));
  const fits = (url: string) => !url || prefixes.some((prefix) => url.startsWith(prefix));
  if (!urls.every((url) => fits(url.trim().toLowerCase()))) {
    throw fieldError("url", `Each URL must start with ${prefixes.join(" or ")}`);
  }
}

interface Props {
  /** Null for a shared connector. */
  tenant: string | null;
  connector?: Connector;
}

/** Edits `connector`, or creates one. Only changed keys are sent, so the others keep following the defaults. */
export function ConnectorForm({ tenant, connector }: Props) {
  const types = Object.entries(TYPES).filter(([, { canBeShared }]) => tenant || canBeShared);
  const initialType = tenant ? "mqtt" : "http";
  const [type, setType] = useState<ConnectorType>(connector ? typeOf(connector) : initialType);
  const { common, advanced } = keysOf(type, { isShared: !tenant });
  const current = connector?.settings ?? {};

  function readChanges(form: FormValues): Connector["settings"] {
    checkSchemes(type, form.lines("url"));
    const keys = [...common, ...advanced.flatMap((group) => group.keys)];
    return Object.fromEntries(keys.map((key) => [key.name, readChange(key, current, form)]));
  }

  async function save(form: FormValues) {
    const settings = readChanges(form);
    await (connector
      ? changeConnector(tenant, connector, settings)
      : createConnector({ tenant, name: form.text("name") }, settings));
  }

  function operations(form: FormValues) {
    // A connector that cannot start can still be disabled.
    if (connector && !form.checked("enabled")) return [];
    const settings = { topics: form.lines("topics"), events: form.words("events") };
    return subscriptionsOf(tenant, connector?.name ?? form.text("name"), settings);
  }

  const fields = (keys: Key[]) => (
    <div className="columns">
      {keys.map((key) => (
        <KeyField key={key.name} of={key} settings={current} />
      ))}
    </div>
  );
  return (
    <FormDialog
      title={connector ? `Edit ${connector.name}` : `New ${tenant ? "connector" : "shared connector"}`}
      verb={connector ? "Save" : "Create"}
      submit={save}
      operations={operations}
    >
      {!connector && (
        <div className="columns">
          <TextInput name="name" label="Name" required data-autofocus />
          <NativeSelect
            label="Type"
            data={types.map(([value, { label }]) => ({ value, label }))}
            value={type}
            onChange={(event) => setType(event.target.value as ConnectorType)}
          />
        </div>
      )}
      {fields(common)}
      {!tenant && <Note>mast adds the tenant's name to each message, so no field or column can be named tenant.</Note>}
      {Object.values(current).includes(HIDDEN) && (
        <Note>
          If you change the URLs, the OAuth token URL, the CA certificates, the certificate exceptions or host name
          verification, enter the stored secrets again.
        </Note>
      )}
      <details className="advanced">
        <summary>Advanced</summary>
        <Stack mt="sm">
          {advanced.map(({ heading, keys }) => (
            <Fragment key={heading}>
              <Divider label={heading} />
              {fields(keys)}
            </Fragment>
          ))}
        </Stack>
      </details>
      <details className="advanced">
        <summary>Preview</summary>
        <Box mt="sm">
          <Preview tenant={tenant} name={connector?.name ?? UNUSED_NAME} type={type} readChanges={readChanges} />
        </Box>
      </details>
    </FormDialog>
  );
}
