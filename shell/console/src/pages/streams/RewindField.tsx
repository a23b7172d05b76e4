import { TextInput } from "../../ui/inputs";

export const RewindField = () => (
  <TextInput
    name="to"
    label="Rewind to"
    description="An age such as 30m, 2h or 1d, a time such as 2026-03-01T14:00:00Z, or earliest."
    defaultValue="1h"
    required
    data-autofocus
  />
);
