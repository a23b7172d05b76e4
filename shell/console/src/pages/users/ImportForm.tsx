import { TextInput } from "@mantine/core";
import { useState } from "react";
import { api, bodyOf, fieldError } from "../../api/client";
import { useScope } from "../../app/scope";
import { Dialog, FormDialog } from "../../ui/dialog";
import type { FormValues } from "../../ui/form";
import { Note } from "../../ui/Page";
import { CsvFields, IgnoredColumns, SkipExistingField } from "./CsvFields";

export function ImportForm() {
  const { tenant } = useScope();
  const [csv, setCsv] = useState("");
  const [hashFormat, setHashFormat] = useState("");

  async function send(form: FormValues) {
    if (!csv) throw fieldError("csv", "Choose a file or paste its rows.");
    const { imported, skipped, corrected, ignored_columns } = await bodyOf(
      api.POST("/tenants/{tenant}/user-import", {
        params: { path: { tenant } },
        body: { csv, hash_format: hashFormat.trim() || undefined, skip_existing: form.checked("skip_existing") },
      }),
    );
    return (
      <Dialog title="Import complete">
        Created {imported} {imported === 1 ? "user" : "users"}.
        {skipped ? ` Skipped ${skipped} that already existed.` : null}
        {corrected ? ` Corrected the hash format of ${corrected}.` : null}
        <IgnoredColumns names={ignored_columns} />
      </Dialog>
    );
  }

  return (
    <FormDialog
      title={`Import users into ${tenant}`}
      verb="Import"
      progress="Importing… Hashing many plain passwords takes a while."
      submit={send}
    >
      <Note>
        The first row names the columns: name, password or hash, and optionally client_type, groups, client_id,
        superuser, enabled and attribute.NAME. If any row is invalid, nothing is imported.
      </Note>
      <CsvFields csv={csv} setCsv={setCsv} placeholder={"name,password,groups\npump-1,secret,pumps;north"} />
      <TextInput
        name="hash_format"
        label="Hash format"
        description="Needed for EMQX's PBKDF2 hashes, such as pbkdf2:sha256:4096."
        placeholder="Automatic"
        value={hashFormat}
        onChange={(event) => setHashFormat(event.target.value)}
      />
      <SkipExistingField />
    </FormDialog>
  );
}
