// Finds the empty inputs of the permission tester that a rule depends on.
import { api, bodyOf, type Schemas } from "../../api/client";
import { loadNodeRules, loadTenantRules, type Rule } from "../rules/ruleList";

const hasClientId = (text: string) => /%c|\$\{clientid\}/.test(text);

const loadConfigured = (tenant?: string) => bodyOf(api.GET("/configured-rules", { params: { query: { tenant } } }));

/** The rules and ACL files of a tenant, and for a global login those of the node. */
async function loadRules(tenant: string, isGlobal: boolean) {
  const configured = [await loadConfigured(tenant)];
  const stored = [await loadTenantRules(tenant)];
  if (isGlobal) {
    configured.push(await loadConfigured());
    stored.push(await loadNodeRules());
  }
  return {
    rules: [...configured, ...stored].flatMap(({ rules }) => rules).concat(stored[0]?.planRules ?? []),
    aclFiles: configured.flatMap(({ acl_files }) => acl_files),
  };
}

/** The labels of those inputs. */
export async function findMissingFields(tenant: string, isGlobal: boolean, request: Schemas["ExplainRequest"]) {
  if (request.source && request.client_id) return [];
  const { rules, aclFiles } = await loadRules(tenant, isGlobal);
  const usesAddress = (rule: Rule) => Boolean(rule.sources?.length);
  const usesClientId = (rule: Rule) => Boolean(rule.client_ids?.length || rule.topics?.some(hasClientId));
  const needsClientId = rules.some(usesClientId) || aclFiles.some(({ text }) => hasClientId(text ?? ""));
  const missing = [];
  if (!request.source && rules.some(usesAddress)) missing.push("IP address");
  if (!request.client_id && needsClientId) missing.push("Client ID");
  return missing;
}
