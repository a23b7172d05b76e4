import type { Schemas } from "../../api/client";
import { CopyButton } from "../../ui/CopyButton";
import { Dialog, FormDialog } from "../../ui/dialog";
import { ExpiryField } from "../../ui/fields";
import type { FormValues } from "../../ui/form";
import { Textarea, TextInput } from "../../ui/inputs";
import { Note } from "../../ui/Page";
import { CodeBlock, Facts, Literal } from "../../ui/values";
import { createEnrollment } from "./enrollment";

function Code({ created: { code, login, tenant } }: { created: Schemas["CreatedEnrollment"] }) {
  return (
    <Dialog hasSecret title="Code created">
      Save this code now. It cannot be shown again.
      <CodeBlock>{code}</CodeBlock>
      <CopyButton value={code} />
      A device generates and saves a secret of 16 bytes or more, and then connects over TLS with:
      <Facts
        facts={{
          "User name": <Literal>{login}</Literal>,
          Password: <Literal>CODE.SECRET</Literal>,
          "Client ID": "Its serial number",
        }}
      />
      {!tenant && <Note>Assign each serial number to a tenant first. Select the code's name in the list.</Note>}
    </Dialog>
  );
}

/** Creates an enrollment in `tenant`, or else a factory code. */
export function EnrollmentForm({ tenant }: { tenant?: string }) {
  async function create(form: FormValues) {
    const created = await createEnrollment(tenant, {
      name: form.text("name"),
      description: form.text("description"),
      uses: form.number("uses"),
      expires_in: form.number("expires_in"),
      groups: form.lines("groups"),
      attributes: form.pairs("attributes"),
    });
    return <Code created={created} />;
  }
  return (
    <FormDialog title={tenant ? `New enrollment in ${tenant}` : "New factory code"} verb="Create" submit={create}>
      <TextInput name="name" label="Name" description="Up to 64 letters, digits, _ and -." required data-autofocus />
      <TextInput name="description" label="Description" />
      <div className="columns">
        <TextInput
          name="uses"
          label="Maximum devices"
          type="number"
          min={1}
          placeholder={tenant ? "1" : "All assigned"}
          defaultValue={tenant && 1}
        />
        <ExpiryField />
        <Textarea name="groups" label="Groups" description="One per line, for each new user." />
        <Textarea name="attributes" label="Attributes" description="One name=value per line, for each new user." />
      </div>
      <Note>
        Anyone who has the code can take any {tenant ? "unused" : "assigned"} serial number
        {tenant ? ", so prefer one code per device." : " that has not enrolled yet."}
      </Note>
    </FormDialog>
  );
}
