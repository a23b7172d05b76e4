import type { Schemas } from "../../api/client";
import { Status } from "../../ui/values";

/** The outcome for an operation that no rule of a list matches. */
export function DefaultAccess({ configured, ofNode }: { configured: Schemas["ConfiguredRules"]; ofNode: boolean }) {
  const { default_access: access, acl_files: files } = configured;
  const later = [ofNode && "the tenant's rules", files.length > 0 && "an ACL file"].filter(Boolean).join(" or ");
  return (
    <>
      Everything else: <Status color={access === "allow" ? "green" : "red"}>{access}</Status>
      {later && ` unless decided by ${later}.`}
      {files.length > 0 && " An ACL file denies whatever it does not grant."}
    </>
  );
}
