import { Anchor } from "@mantine/core";
import { href } from "../../app/route";
import { ConfirmButton } from "../../ui/dialog";
import { formatCount, pairLines } from "../../ui/format";
import { PagedTable } from "../../ui/PagedTable";
import { Literal, Literals, Status, Time } from "../../ui/values";
import { useChosenTenant } from "../plans/PlanLink";
import { deleteEnrollment, enrollmentLoader } from "./enrollment";

const STATES = {
  open: <Status color="green">Open</Status>,
  used: <Status color="gray">Used</Status>,
  expired: <Status color="yellow">Expired</Status>,
};

/** The enrollments of `tenant`, or else the factory codes. */
export function EnrollmentTable({ tenant }: { tenant?: string }) {
  const chosenTenant = useChosenTenant();
  return (
    <PagedTable
      label={tenant ? "Enrollments" : "Factory codes"}
      empty={tenant ? "This tenant has no enrollments." : "No factory codes."}
      inputs={[tenant]}
      load={enrollmentLoader(tenant)}
      rowKey={({ name }) => name}
      columns={{
        Name: ({ name }) =>
          tenant ? (
            <Literal>{name}</Literal>
          ) : (
            <Anchor inherit fw={600} href={href("factory-codes", { ...chosenTenant, code: name })}>
              {name}
            </Anchor>
          ),
        Description: ({ description }) => description || "–",
        State: ({ state }) => STATES[state],
        Devices: ({ used, uses }) => `${formatCount(used)}${uses ? ` of ${formatCount(uses)}` : ""}`,
        Expires: ({ expires }) => <Time ms={expires} absent="Never" />,
        Groups: ({ groups }) => <Literal>{groups.join(", ")}</Literal>,
        Attributes: ({ attributes }) => <Literals values={pairLines(attributes)} />,
      }}
      actions={(enrollment) => (
        <ConfirmButton verb="Delete" subject={enrollment.name} submit={() => deleteEnrollment(enrollment)}>
          The code enrolls no further devices. Those that it has enrolled can still log in.
          {!tenant && " Its assignments stay, and apply to a later code with the same name."}
        </ConfirmButton>
      )}
    />
  );
}
