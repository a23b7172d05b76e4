import { Checkbox } from "@mantine/core";
import { useState } from "react";
import { Warning } from "../../ui/alerts";
import { readCsv } from "../../ui/csv";
import { Textarea, TextInput } from "../../ui/inputs";
import { Note } from "../../ui/Page";

const MAX_FILE_BYTES = 32 * 1024 * 1024;
/** A longer text would make the text area unresponsive. */
const MAX_EDITABLE_LENGTH = 1024 * 1024;
const PREVIEW_LENGTH = 10_000;

interface Props {
  csv: string;
  setCsv: (csv: string) => void;
  placeholder: string;
}

/** Inputs for CSV text that is pasted or read from a file. */
export function CsvFields({ csv, setCsv, placeholder }: Props) {
  const [fileError, setFileError] = useState<string>();
  const [guessed, setGuessed] = useState(false);
  const editable = csv.length <= MAX_EDITABLE_LENGTH;

  async function load(file?: File) {
    if (!file) return;
    setCsv("");
    setGuessed(false);
    if (file.size > MAX_FILE_BYTES) return setFileError("The file is larger than 32 MiB. Split it.");
    setFileError(undefined);
    try {
      const read = await readCsv(file);
      setCsv(read.text);
      setGuessed(read.guessed);
    } catch {
      setFileError("This is not UTF-8 or UTF-16 text. Save it as CSV UTF-8.");
    }
  }

  return (
    <>
      <TextInput
        type="file"
        label="CSV file"
        accept=".csv,.tsv,.txt"
        error={fileError}
        onChange={(event) => load(event.target.files?.[0])}
        data-autofocus
      />
      {guessed && <Note>The file was read as Windows-1252. Check its accented letters.</Note>}
      {!editable && <Note>Only the start of this large file is shown. All of it is imported.</Note>}
      <Textarea
        name="csv"
        label="Rows"
        rows={8}
        spellCheck={false}
        classNames={{ input: "literal" }}
        placeholder={placeholder}
        readOnly={!editable}
        value={editable ? csv : csv.slice(0, PREVIEW_LENGTH)}
        onChange={(event) => setCsv(event.target.value)}
      />
    </>
  );
}

export const SkipExistingField = () => (
  <Checkbox
    name="skip_existing"
    label="Skip existing users"
    description="Otherwise an existing name rejects the whole batch."
  />
);

export function IgnoredColumns({ names }: { names?: string[] | null }) {
  return names?.length ? <Warning>Ignored columns: {names.join(", ")}</Warning> : null;
}
