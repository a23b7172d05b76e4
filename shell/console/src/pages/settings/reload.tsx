import { Alert } from "@mantine/core";
import { api, bodyOf, type Schemas } from "../../api/client";
import { askConsent, type Consequences } from "../../api/consent";
import { inConsoleTerms } from "../../api/wording";
import { MissingEdges } from "../../ui/alerts";
import { Dialog } from "../../ui/dialog";

type Outcome = Schemas["Page_Reloaded"] & { missing?: string[] | null; unconfirmed?: Consequences[] };

/** A reload holds back the changes that have consequences. This lists them, and repeats it if the user accepts. */
async function reloadWithConsent(): Promise<Outcome> {
  const outcome: Outcome = await bodyOf(api.POST("/reload"));
  const lists = outcome.unconfirmed ?? [];
  const all = {
    items: lists.flatMap(({ items }) => items),
    total: lists.reduce((sum, { total }) => sum + total, 0),
    confirmation: lists.map(({ confirmation }) => confirmation).join(","),
  };
  if (all.total === 0 || !(await askConsent(all))) return outcome;
  return bodyOf(api.POST("/reload", { params: { header: { "Mast-Confirm": all.confirmation } } }));
}

/** Reloads the configuration, and returns a dialog with the result of each node. */
export async function reload() {
  const { items, missing } = await reloadWithConsent();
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
          {inConsoleTerms(error ?? warnings.join("\n"))}
        </Alert>
      ))}
    </Dialog>
  );
}
