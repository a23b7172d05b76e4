import { Button } from "@mantine/core";
import { useState, type ReactElement } from "react";
import { api, bodyOf, fieldError, type Schemas } from "../../api/client";
import { inConsoleTerms } from "../../api/wording";
import { useScope } from "../../app/scope";
import { Warning } from "../../ui/alerts";
import { Dialog, FormDialog } from "../../ui/dialog";
import { downloadBlob } from "../../ui/download";
import type { FormValues } from "../../ui/form";
import { formatCount } from "../../ui/format";
import { NativeSelect } from "../../ui/inputs";
import { Note } from "../../ui/Page";
import { CsvFields, IgnoredColumns, SkipExistingField } from "./CsvFields";
import { numberedCsv, NumberedNames } from "./NumberedNames";

const SOURCES = [
  { value: "numbered", label: "A prefix and a count" },
  { value: "csv", label: "A CSV file" },
];

/** The text stays as the broker sent it: escaping it for spreadsheets would alter the names that devices log in with. */
function downloadPasswords(tenant: string, credentials: string): void {
  downloadBlob(`passwords-${tenant}.csv`, new Blob([credentials], { type: "text/csv" }));
}

function Outcome({ tenant, result }: { tenant: string; result: Schemas["Imported"] }) {
  const { imported, skipped, credentials, incomplete } = result;
  return (
    <Dialog hasSecret={Boolean(credentials)} title={incomplete ? "Onboarding is incomplete" : "Onboarding complete"}>
      {incomplete ? (
        <Warning>
          Some users in the file may not exist yet: {inConsoleTerms(incomplete)}. Keep this file either way.
        </Warning>
      ) : (
        <div>
          Created {formatCount(imported)} {imported === 1 ? "user" : "users"}.{" "}
          {skipped ? `Skipped ${formatCount(skipped)} that already existed.` : ""}
        </div>
      )}
      <IgnoredColumns names={result.ignored_columns} />
      {credentials ? (
        <>
          <div>
            The passwords were downloaded as a CSV file. Check that you have it: they cannot be read again after you
            close this dialog. Each device logs in with the name exactly as the file has it. If that starts with{" "}
            {tenant}:, the prefix is not part of the client ID.
          </div>
          <Button variant="default" onClick={() => downloadPasswords(tenant, credentials)}>
            Download again
          </Button>
        </>
      ) : (
        <div>No passwords were generated.</div>
      )}
    </Dialog>
  );
}

/** Creates a batch of users with generated passwords. */
export function OnboardForm() {
  const { tenant } = useScope();
  const [fromCsv, setFromCsv] = useState(false);
  const [csv, setCsv] = useState("");

  async function send(form: FormValues): Promise<ReactElement> {
    if (fromCsv && !csv) throw fieldError("csv", "Choose a file or paste its rows.");
    const body = {
      csv: fromCsv ? csv : numberedCsv(form),
      generate_passwords: true,
      skip_existing: form.checked("skip_existing"),
    };
    const result = await bodyOf(api.POST("/tenants/{tenant}/user-import", { params: { path: { tenant } }, body }));
    if (result.credentials) downloadPasswords(tenant, result.credentials);
    return <Outcome tenant={tenant} result={result} />;
  }

  return (
    <FormDialog
      title={`Onboard devices in ${tenant}`}
      verb="Create and download"
      progress="Creating the users…"
      submit={send}
    >
      <Note>Each device gets a user with a random password. You can download the passwords only once.</Note>
      <NativeSelect label="Names from" data={SOURCES} onChange={(event) => setFromCsv(event.target.value === "csv")} />
      {fromCsv ? (
        <>
          <Note>
            The first row names the columns: name, and optionally client_type, groups, client_id and attribute.NAME.
          </Note>
          <CsvFields csv={csv} setCsv={setCsv} placeholder={"name,client_id,groups\npump-1,%u,pumps;north"} />
        </>
      ) : (
        <NumberedNames />
      )}
      <SkipExistingField />
    </FormDialog>
  );
}
