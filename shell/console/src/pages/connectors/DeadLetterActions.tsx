import type { ReactNode } from "react";
import { api, ApiError, bodyOf, type Schemas } from "../../api/client";
import { useScope } from "../../app/scope";
import { ConfirmButton, Dialog, DialogButton, FormDialog, RowButton } from "../../ui/dialog";
import { formatCount } from "../../ui/format";

const ROUTE = "/tenants/{tenant}/connectors/{name}/dead-letters";

type Progress = Schemas["DeadLettersTaken"];

/** Repeats `request`, which the broker limits in time, until it has handled the oldest `total`. Returns their number. */
async function processOldest(total: number, request: (count: number) => Promise<{ data?: Progress }>): Promise<number> {
  let handled = 0;
  let remaining = total;
  while (remaining > 0) {
    const progress: Progress = await bodyOf(request(remaining));
    if (progress.remaining >= remaining) {
      throw new ApiError("slow", "The broker made no progress.", "The remaining dead letters are kept. Try again.");
    }
    handled += progress.count;
    remaining = progress.remaining;
  }
  return handled;
}

/** Sends again or deletes the oldest `total` dead letters, so those that arrive during the confirmation stay. */
export function DeadLetterActions({ name, total }: { name: string; total: number }): ReactNode {
  const path = { tenant: useScope().tenant, name };
  const subject = `${formatCount(total)} dead ${total === 1 ? "letter" : "letters"}`;

  async function resend(): Promise<ReactNode> {
    const sent = await processOldest(total, (count) =>
      api.POST(`${ROUTE}/resend`, { params: { path, query: { count } } }),
    );
    return <Dialog title="Dead letters sent again">Messages returned to the backlog: {formatCount(sent)}</Dialog>;
  }

  async function remove(): Promise<ReactNode> {
    const deleted = await processOldest(total, (count) => api.DELETE(ROUTE, { params: { path, query: { count } } }));
    return <Dialog title="Dead letters deleted">Messages deleted: {formatCount(deleted)}</Dialog>;
  }

  return (
    <>
      <DialogButton label="Send all again">
        <FormDialog title={`Send ${subject} again?`} verb="Send again" submit={resend}>
          The messages return to the end of the backlog, oldest first. Any that are rejected again become dead letters
          again.
        </FormDialog>
      </DialogButton>
      <DialogButton label="Delete all" color="red" variant="light">
        <FormDialog danger title={`Delete ${subject}?`} verb="Delete" submit={remove}>
          The messages are permanently deleted and never reach the target.
        </FormDialog>
      </DialogButton>
    </>
  );
}

/** A request for one dead letter succeeds with a count of 0 if the letter has just expired or the time ran out. */
async function processOne(request: Promise<{ data?: Progress }>): Promise<void> {
  const { count } = await bodyOf(request);
  if (count === 0) {
    throw new ApiError("slow", "The broker did not reach this dead letter.", "If it is still listed, try again.");
  }
}

/** Sends again or deletes the dead letter with the message ID `id`. */
export function DeadLetterRowActions({ name, id, topic }: { name: string; id: string; topic: string }): ReactNode {
  const params = { path: { tenant: useScope().tenant, name }, query: { id } };
  const subject = `this dead letter on ${topic}`;
  const resend = () => processOne(api.POST(`${ROUTE}/resend`, { params }));
  return (
    <>
      <RowButton label="Send again">
        <FormDialog title={`Send ${subject} again?`} verb="Send again" submit={resend}>
          The message returns to the end of the backlog. If it is rejected again, it becomes a dead letter again.
        </FormDialog>
      </RowButton>
      <ConfirmButton verb="Delete" subject={subject} submit={() => processOne(api.DELETE(ROUTE, { params }))}>
        The message is permanently deleted and never reaches the target.
      </ConfirmButton>
    </>
  );
}
