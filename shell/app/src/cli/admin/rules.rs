//! `mast rule`: the rule lists of the node and of tenants.

use super::args::{RuleArgs, RuleCommand};
use super::http::escape;
use super::plans::Plan;
use super::report::{counted, print_warnings};
use super::{Job, confirm, given, of_tenant, parse, print, show};
use crate::cli::Failure;
use mast_admin::objects::rules::RuleSpec;
use mast_api::configured::{AclText, ConfiguredRules};
use mast_api::rules::{NewRules, RulesView};
use mast_base::user_file;
use mast_net::auth::permissions::ONLY_DENIALS;
use serde_json::{Value, json};
use std::path::Path;

/// The input of `mast rule set`, and its text.
fn read_file(file: &Path) -> Result<(RulesFile, String), Failure> {
    let text =
        user_file::read_text_or_stdin(file).map_err(|e| Failure::new(format!("{}: {e}", file.display())))?;
    let parsed = serde_json::from_str(&text).map_err(|e| {
        Failure::new(format!("{}: {e}; expected JSON, so write {{\"rules\": [...]}}", file.display()))
    })?;
    Ok((parsed, text))
}

fn run_on_plan(job: &Job, plan: &Plan<'_>, command: RuleCommand) -> Result<(), Failure> {
    match command {
        RuleCommand::List { files: false } => {
            let rules: Option<Vec<RuleSpec>> = parse(plan.field("rules"))?;
            let revision = if rules.is_some() { parse(plan.field("revision"))? } else { 0 };
            let list = RulesView::new(rules.unwrap_or_default(), revision);
            if job.json {
                return job.show(&json!(list));
            }
            print(without_rules(&list).map_or_else(|| table(&list.rules), str::to_owned).as_bytes())
        }
        RuleCommand::Set { file } => {
            let (parsed, _) = read_file(&file)?;
            if parsed.rules.is_empty() && parsed.revision == 0 {
                return plan.change(&json!({ "rules": null }), "no list is stored");
            }
            let sentence = format!("stored {}; a tenant's own rules come first", counted(parsed.rules.len(), "rule"));
            plan.change(&json!({ "rules": parsed.rules }), &sentence)
        }
        RuleCommand::Delete => plan.change(
            &json!({ "rules": null }),
            "deleted the rules; a client to which no other rule, ACL or authorization service applies may now use every topic",
        ),
        RuleCommand::List { files: true } | RuleCommand::Denied => {
            Err(Failure::usage("a plan has no files or denied attempts: name one of its tenants with --tenant"))
        }
    }
}

pub fn rule(args: RuleArgs) -> Result<(), Failure> {
    let job = args.access.job()?;
    if let Some(plan) = args.plan.select(&job, args.tenant.as_deref())? {
        return run_on_plan(&job, &plan, args.command);
    }
    let tenant = job.tenant(args.tenant)?;
    let base = match &tenant {
        Some(tenant) => format!("/api/v1/tenants/{}", escape(tenant)),
        None => "/api/v1".to_owned(),
    };
    let rules = format!("{base}/rules");
    let files_path = of_tenant("/api/v1/configured-rules", tenant.clone());
    let configured = || job.client.read::<ConfiguredRules>(&files_path);
    if tenant.is_none()
        && !args.access.yes
        && matches!(args.command, RuleCommand::Set { .. } | RuleCommand::Delete)
    {
        confirm("Without -t, this changes the node's rules, which apply to every tenant. Continue?")?;
    }
    let owner = tenant
        .as_ref()
        .map_or_else(|| "the node's rules".to_owned(), |name| format!("the rules of the tenant {name}"));
    match args.command {
        RuleCommand::List { files: true } if job.json => job.get(&files_path),
        RuleCommand::List { files: false } if job.json => job.get(&rules),
        RuleCommand::List { files: true } => print(describe_files(configured()?).as_bytes()),
        RuleCommand::List { files: false } => {
            let response = job.client.get(&rules)?;
            let list: RulesView = parse(&response)?;
            let plan_rules: Option<Vec<RuleSpec>> = parse(&response["plan_rules"])?;
            let files = configured().unwrap_or_default();
            let has_files = !files.rules.is_empty() || !files.acl_files.is_empty();
            if !files.acl_files.is_empty() {
                eprintln!("mast: files have more rules; --files lists them");
            }
            if !files.rules.is_empty() {
                job.report("these rules are from the configuration file, and replace any stored ones; --files lists all files");
                print(table(&files.rules).as_bytes())?;
            } else {
                print(without_rules(&list).map_or_else(|| table(&list.rules), str::to_owned).as_bytes())?;
            }
            if let Some(rules) = &plan_rules {
                print(format!("\nThe rules of the tenant's plan follow:\n{}", table(rules)).as_bytes())?;
            }
            if tenant.is_none() {
                job.report("this is the node's list; -t shows a tenant's");
            } else if job.client.read::<RulesView>("/api/v1/rules").is_ok_and(|node| node.revision != 0) {
                job.report("the node has rules, which are evaluated first; `mast rule list` without -t shows them");
            }
            if has_files || list.revision != 0 || plan_rules.is_some() {
                job.report(final_default(&files, tenant.as_deref()));
            }
            Ok(())
        }
        RuleCommand::Set { file } => {
            let (parsed, text) = read_file(&file)?;
            let revision = (parsed.rules.is_empty() && parsed.revision == 0).then_some(0);
            let body = NewRules { rules: parsed.rules, revision };
            let response = job.client.send("PUT", &rules, &given(&body))?;
            let list: RulesView = parse(&response)?;
            if list.revision == 0 {
                job.report(format!("no list is stored as {owner}"));
            } else {
                let default = final_default(&configured().unwrap_or_default(), tenant.as_deref());
                job.report(format!("stored {} as {owner}; {default}", counted(body.rules.len(), "rule")));
                let written: Value = serde_json::from_str(&text).unwrap_or_default();
                warn_about(&job, tenant.as_deref(), items(&written["rules"]));
            }
            match without_rules(&list) {
                Some(text) if !job.json => {
                    print_warnings(&response);
                    print(text.as_bytes())
                }
                Some(_) | None => job.show_change(&response),
            }
        }
        RuleCommand::Delete => job.remove(
            &rules,
            format!(
                "deleted {owner}; a client to which no other rule, ACL or authorization service applies may now use every topic"
            ),
        ),
        RuleCommand::Denied if tenant.is_none() => {
            Err(Failure::usage("denied attempts are listed per tenant: specify one with --tenant"))
        }
        RuleCommand::Denied => job.list(
            &format!("{base}/denied"),
            &["client", "action", "topic", "count", "last", "why"],
            u64::MAX,
        ),
    }
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

fn final_default(configured: &ConfiguredRules, tenant: Option<&str>) -> String {
    let outcome = match configured.default_access.as_deref() {
        _ if !configured.acl_files.is_empty() => "is denied unless an ACL file allows it",
        Some("allow") => "is allowed by default",
        Some(_) => "is denied by default",
        None => "follows auth.default_access",
    };
    let later = if tenant.is_none() { " of the node or its tenant" } else { "" };
    format!("a request that matches no rule{later} {outcome}")
}

/// Warns if a list, as it was written, probably denies or allows more than its author expects.
pub(super) fn warn_about(job: &Job, tenant: Option<&str>, rules: &[Value]) {
    let owner = tenant.map_or_else(|| "the node".to_owned(), |name| format!("tenant {name}"));
    let allows = |rule: &Value| {
        rule["effect"].as_str().is_some_and(|effect| effect.trim().eq_ignore_ascii_case("allow"))
    };
    for (number, rule) in (1..).zip(rules).filter(|(_, rule)| allows(rule)) {
        let is_for_all = rule.as_object().is_some_and(|keys| {
            keys.keys().all(|key| ["name", "effect", "action", "topics"].contains(&&**key))
        });
        if tenant.is_none()
            && is_for_all
            && (rule["topics"].is_null() || items(&rule["topics"]).contains(&json!("#")))
        {
            eprintln!(
                "mast: warning: rule {number} of the node allows every topic, so it overrides the tenants' rules and all ACLs"
            );
        }
        for (key, _) in rule.as_object().into_iter().flatten().filter(|(_, value)| **value == json!([])) {
            eprintln!(
                "mast: warning: rule {number} of {owner}: {key} is empty, which matches all; to allow none, remove the rule"
            );
        }
    }
    if rules.is_empty() || rules.iter().any(allows) {
        return;
    }
    // A tenant that is about to be created gets the node's files.
    let read = |tenant: Option<&str>| {
        job.client.read::<ConfiguredRules>(&of_tenant("/api/v1/configured-rules", tenant.map(str::to_owned)))
    };
    let configured = read(tenant).or_else(|_| read(None)).unwrap_or_default();
    if configured.default_access.as_deref() != Some("allow") && configured.acl_files.is_empty() {
        eprintln!("mast: warning: the rules of {owner}: {ONLY_DENIALS}");
    }
}

fn table(rules: &[RuleSpec]) -> String {
    let columns = [
        "name",
        "effect",
        "action",
        "topics",
        "tenants",
        "users",
        "client_ids",
        "groups",
        "sources",
        "attributes",
        "qos",
        "retain",
    ];
    show::table(rules, &columns)
}

fn describe_files(configured: ConfiguredRules) -> String {
    let mut text = table(&configured.rules);
    for AclText { source, file, text: content } in configured.acl_files {
        text += &format!("\n# {source} {}\n{}", file.unwrap_or_default(), content.unwrap_or_default());
    }
    text
}

/// Describes a list that has no rules. An empty list and no list have opposite defaults.
fn without_rules(list: &RulesView) -> Option<&'static str> {
    match (list.rules.len(), list.revision) {
        (0, 0) => Some("No stored rules.\n"),
        (0, _) => Some("The rule list is empty, which denies by default. `mast rule delete` removes it.\n"),
        _ => None,
    }
}

/// The input of `mast rule set`. It is parsed here so that errors name the line in the user's file.
#[derive(serde::Deserialize)]
#[serde(deny_unknown_fields)]
struct RulesFile {
    rules: Vec<RuleSpec>,
    /// From `rule list --json`, where 0 means that no list is stored.
    #[serde(default)]
    revision: Value,
    #[serde(default, rename = "empty")]
    _empty: serde::de::IgnoredAny,
    #[serde(default, rename = "missing")]
    _missing: serde::de::IgnoredAny,
    #[serde(default, rename = "plan_rules")]
    _plan_rules: serde::de::IgnoredAny,
    #[serde(default, rename = "warnings")]
    _warnings: serde::de::IgnoredAny,
}
