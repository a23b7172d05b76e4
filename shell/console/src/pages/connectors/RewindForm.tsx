import { useState } from "react";
import { api, bodyOf } from "../../api/client";
import { useScope } from "../../app/scope";
import { Warning } from "../../ui/alerts";
import { Dialog, DialogButton, FormDialog } from "../../ui/dialog";
import type { FormValues } from "../../ui/form";
import { formatCount } from "../../ui/format";
import { useCloseSignal } from "../../ui/useCloseSignal";
import { overlap, useStreamFilters } from "../streams/filters";
import { RewindField } from "../streams/RewindField";
import type { Connector } from "./types";

/** Repeats the request, which the broker limits in time, until the rewind ends or the dialog closes. */
function RewindForm({ name }: { name: string }) {
  const path = { tenant: useScope().tenant, name };
  const closeSignal = useCloseSignal();
  const [progress, setProgress] = useState<{ added: number; isWaiting: boolean }>();

  async function rewind(form: FormValues) {
    const [signal, to] = [closeSignal(), form.text("to").trim()];
    let added = 0;
    let withheld = 0;
    let hasGap = false;
    let after: string | undefined;
    setProgress(undefined);
    do {
      const params = { path, query: { to, after } };
      const step = await bodyOf(api.POST("/tenants/{tenant}/connectors/{name}/rewind", { params }));
      added += step.count;
      withheld += step.withheld;
      hasGap ||= step.incomplete;
      after = step.next ?? undefined;
      setProgress({ added, isWaiting: step.count === 0 });
    } while (after && !signal.aborted);
    return (
      <Dialog title="Rewind complete">
        Messages added to the backlog: {formatCount(added)}
        {withheld > 0 && <Warning>Messages left out because a node rule denies them: {formatCount(withheld)}</Warning>}
        {hasGap && <Warning>Some messages were evicted from their stream before they could be sent.</Warning>}
      </Dialog>
    );
  }

  return (
    <FormDialog stoppable title={`Rewind ${name}`} verb="Rewind" submit={rewind}>
      The messages since this time are added to the end of the backlog, as far as streams hold them. Cancel stops the
      rewind; messages that were already added stay.
      <RewindField />
      {progress && (
        <div role="status">
          Messages added so far: {formatCount(progress.added)}
          {progress.isWaiting && ". A rewind pauses while the backlog is large."}
        </div>
      )}
    </FormDialog>
  );
}

/** Whether a route may send topics of the stream. A route with quoted text is left to the broker to judge. */
function maySend(route: string, stream: string): boolean {
  const words = route
    .trim()
    .split(/\s+/)
    .map((word) => (word === '""' ? "" : word));
  const [pattern = "", direction, , localPrefix = ""] = words;
  if (!pattern || words.some((word) => word.includes('"'))) return true;
  return direction !== "in" && overlap(localPrefix + pattern, stream);
}

export function RewindButton({ connector: { name, settings } }: { connector: Connector }) {
  const routes = [settings.topics ?? []].flat().map(String);
  const lacksStream = useStreamFilters()?.every((stream) => !routes.some((route) => maySend(route, stream)));
  return (
    <DialogButton
      label="Rewind"
      variant="default"
      mr="auto"
      unavailable={lacksStream && "No stream keeps the topics of this connector."}
    >
      <RewindForm name={name} />
    </DialogButton>
  );
}
