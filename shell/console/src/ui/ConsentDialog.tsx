import { Button, Group, Modal, Stack } from "@mantine/core";
import { useSyncExternalStore } from "react";
import { currentQuestion, watchQuestion } from "../api/consent";
import { inConsoleTerms } from "../api/wording";
import { Warning } from "./alerts";
import { printable } from "./printable";

/** Lists the consequences of a change before it is saved. It opens above the form, which keeps its input. */
export function ConsentDialog() {
  const question = useSyncExternalStore(watchQuestion, currentQuestion);
  if (!question) return null;
  const { consequences, answer } = question;
  const unlisted = consequences.total - consequences.items.length;
  return (
    <Modal
      opened
      size={680}
      padding="lg"
      zIndex={250}
      title={<b>Accept these consequences?</b>}
      lockScroll={false}
      closeOnClickOutside={false}
      closeButtonProps={{ "aria-label": "Close" }}
      onClose={() => answer(false)}
    >
      <Stack fz="sm">
        {consequences.items.map(({ message }) => (
          <Warning key={message}>{printable(inConsoleTerms(message))}</Warning>
        ))}
        {unlisted > 0 && <div>There are {unlisted} more.</div>}
        <Group justify="end" gap="xs" className="form-footer">
          <Button variant="default" data-autofocus onClick={() => answer(false)}>
            Go back
          </Button>
          <Button color="red" onClick={() => answer(true)}>
            Accept and save
          </Button>
        </Group>
      </Stack>
    </Modal>
  );
}
