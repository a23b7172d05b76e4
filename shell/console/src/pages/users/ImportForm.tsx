import { useState } from "react";
import { api, bodyOf, fieldError } from "../../api/client";
import { useScope } from "../../app/scope";
import { readCsv } from "../../ui/csv";
import { Dialog, FormDialog } from "../../ui/dialog";
import { Textarea, TextInput } from "../../ui/inputs";
import { Note } from "../../ui/Page";

const MAX_FILE_BYTES = 1024 * 1024;

export function ImportForm() {
  const { tenant } = useScope();
  const [csv, setCsv] = useState("");
  const [fileError, setFileError] = useState<string>();

  async function load(file?: File) {
    if (!file) return;
    setCsv("");
    if (file.size > MAX_FILE_BYTES) return setFileError("The file is larger than 1 MiB. Split it.");
    setFileError(undefined);
    await readCsv(file).then(setCsv, () => setFileError("This is not UTF-8 or UTF-16 text. Save it as CSV UTF-8."));
  }

  async function send() {
    if (!csv) throw fieldError("csv", "Choose a file or paste its rows.");
    const { imported } = await bodyOf(
      api.POST("/tenants/{tenant}/user-import", { params: { path: { tenant } }, body: { csv } }),
    );
    return (
      <Dialog title="Import complete">
        Created {imported} {imported === 1 ? "user" : "users"}.
      </Dialog>
    );
  }

  return (
    <FormDialog title={`Import users into ${tenant}`} verb="Import" submit={send}>
      <Note>
        The first row names the columns: name, password or hash, and optionally client_type, groups, client_id,
        superuser, enabled and attribute.NAME. If any row is invalid, nothing is imported.
      </Note>
      <TextInput
        type="file"
        label="CSV file"
        accept=".csv,.tsv,.txt"
        error={fileError}
        onChange={(event) => load(event.target.files?.[0])}
        data-autofocus
      />
      <Textarea
        name="csv"
        label="Rows"
        rows={8}
        spellCheck={false}
        classNames={{ input: "literal" }}
        placeholder={"name,password,groups\npump-1,secret,pumps;north"}
        value={csv}
        onChange={(event) => setCsv(event.target.value)}
      />
    </FormDialog>
  );
}
