import { Alert } from "@mantine/core";
import { api, bodyOf, type Schemas } from "../../api/client";
import { MissingEdges } from "../../ui/alerts";
import { Dialog } from "../../ui/dialog";

/** Reloads the configuration, and returns a dialog with the result of each node. */
export async function reload() {
  const { items, missing }: Schemas["Page_Reloaded"] & { missing?: string[] | null } = await bodyOf(
    api.POST("/reload"),
  );
  return (
    <Dialog title="Reload result">
      <MissingEdges edges={missing} />
      {items.map(({ node, error, warnings }) => (
        <Alert
          key={node}
          className="wrap"
          color={error ? "red" : warnings.length ? "yellow" : "green"}
          title={`${node} ${error ? "keeps its previous" : "reloaded its"} configuration`}
        >
          {error ?? warnings.join("\n")}
        </Alert>
      ))}
    </Dialog>
  );
}
