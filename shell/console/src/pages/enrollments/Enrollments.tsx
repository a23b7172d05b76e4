import { useRoute } from "../../app/route";
import { useScope } from "../../app/scope";
import { DialogButton } from "../../ui/dialog";
import { Page } from "../../ui/Page";
import { Assignments } from "./Assignments";
import { EnrollmentForm } from "./EnrollmentForm";
import { EnrollmentTable } from "./EnrollmentTable";

export function Enrollments() {
  const { tenant } = useScope();
  return (
    <Page
      title="Enrollments"
      summary={`With an enrollment's code, a new device creates its own user in tenant ${tenant}.`}
      actions={
        <DialogButton label="New enrollment">
          <EnrollmentForm tenant={tenant} />
        </DialogButton>
      }
    >
      <EnrollmentTable tenant={tenant} />
    </Page>
  );
}

export function FactoryCodes() {
  const name = useRoute().params.get("code");
  if (name) return <Assignments key={name} name={name} />;
  return (
    <Page
      title="Factory codes"
      summary="One code for a series of devices. Each enrolls into the tenant that its serial number is assigned to."
      actions={
        <DialogButton label="New factory code">
          <EnrollmentForm />
        </DialogButton>
      }
    >
      <EnrollmentTable />
    </Page>
  );
}
