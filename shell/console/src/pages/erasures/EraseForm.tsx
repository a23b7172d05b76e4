import { Button, Checkbox, Group, List } from "@mantine/core";
import { useMutation } from "@tanstack/react-query";
import { useEffect, useState } from "react";
import { api, bodyOf, type Schemas } from "../../api/client";
import { ErrorAlert } from "../../ui/alerts";
import { Dialog, useChange } from "../../ui/dialog";
import type { FormValues } from "../../ui/form";
import { formatCount, yesNo } from "../../ui/format";
import { Form, FormError, TextInput } from "../../ui/inputs";
import { Heading, Note } from "../../ui/Page";
import { PageLink } from "../../ui/PageLink";
import { Facts, Literal } from "../../ui/values";

type Result = Schemas["ErasureResult"];
type Selector = Schemas["NewErasure"];

function Counts({ result: { session, found } }: { result: Result }) {
  const format = (count = 0) => formatCount(count) + (found?.incomplete ? " or more" : "");
  return (
    <Facts
      facts={{
        Session: yesNo(session),
        "Retained messages": format(found?.retained),
        "Messages in history": format(found?.history),
      }}
    />
  );
}

function Erased({ tenant, result }: { tenant: string; result: Result }) {
  return (
    <Dialog title="Data erased">
      <span>
        The data can no longer be read. A healthy broker removes it from the disk within{" "}
        <b>{formatCount(Math.ceil(result.leaves_disk_in_seconds / 60))} minutes</b>. Its state is listed under{" "}
        <PageLink page="erasures" params={{ tenant }}>
          Erasures
        </PageLink>
        .
      </span>
      <Heading>Not erased</Heading>
      <List size="sm" spacing={4} pr="md">
        {result.not_reached.map((place) => (
          <List.Item key={place}>{place}</List.Item>
        ))}
      </List>
    </Dialog>
  );
}

/** Erases exactly the selection of the last dry run. With `client`, the dry run starts at once. */
export function EraseForm({ tenant, client }: { tenant: string; client?: string }) {
  const [filter, setFilter] = useState("");
  const send = (body: Selector) =>
    bodyOf(api.POST("/tenants/{tenant}/erasures", { params: { path: { tenant } }, body }));
  const preview = useMutation({ mutationFn: (selector: Selector) => send({ ...selector, dry_run: true }) });
  const erase = useChange(async (selector: Selector) => <Erased tenant={tenant} result={await send(selector)} />);
  const startPreview = preview.mutate;
  useEffect(() => {
    if (client) startPreview({ client });
  }, [client, startPreview]);
  const submit = (form: FormValues) =>
    startPreview({
      client: client ?? form.optional("client"),
      filter: form.optional("filter"),
      everything: form.checked("everything"),
    });

  return (
    <Dialog busy={erase.isPending} title={client ? `Erase ${client} in ${tenant}?` : `New erasure in ${tenant}`}>
      <Form submit={submit} error={preview.error} onChange={preview.reset}>
        {client ? (
          <span>
            Erases the session and queue of <Literal>{client}</Literal>, and the messages that it has published.
          </span>
        ) : (
          <TextInput
            name="client"
            label="Client ID"
            description="Erases its session and queue, and the messages that it has published."
            data-autofocus
          />
        )}
        <TextInput
          name="filter"
          label="Topic filter"
          description={`${client ? "Optional. Also erases" : "Erases"} all matching messages, whoever has published them.`}
          onChange={(event) => setFilter(event.target.value)}
          data-autofocus
        />
        {filter.split("/").every((level) => level === "+" || level === "#") && (
          <Checkbox name="everything" label="Erase the matching messages of all devices" required />
        )}
        <Group>
          <Button type="submit" variant={preview.isSuccess ? "default" : "filled"} loading={preview.isPending}>
            Preview
          </Button>
          <Note>A preview only counts.</Note>
        </Group>
        <FormError />
      </Form>
      <ErrorAlert error={erase.error} />
      {preview.isSuccess && (
        <>
          <Heading>To be erased</Heading>
          <Counts result={preview.data} />
          <Note>
            Copies in queues and dead letters are erased too, but not counted. A device can connect and publish again
            unless you revoke it first.
          </Note>
          <Group justify="end">
            <Button color="red" loading={erase.isPending} onClick={() => erase.submit(preview.variables)}>
              Erase permanently
            </Button>
          </Group>
        </>
      )}
    </Dialog>
  );
}
