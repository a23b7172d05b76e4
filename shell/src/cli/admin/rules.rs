//! `mast rule`: the rule lists of the node and of tenants.

use super::args::{RuleArgs, RuleCommand};
use super::http::escape;
use super::{confirm, of_tenant, print, show};
use crate::cli::Failure;
use mast_admin::rules::RuleSpec;
use mast_base::user_file;
use serde_json::{Value, json};

pub fn rule(args: RuleArgs) -> Result<(), Failure> {
    let job = args.access.job()?;
    let tenant = job.tenant(args.tenant)?;
    let base = match &tenant {
        Some(tenant) => format!("/api/v1/tenants/{}", escape(tenant)),
        None => "/api/v1".to_owned(),
    };
    let rules = format!("{base}/rules");
    let configured = || job.client.send("GET", &of_tenant("/api/v1/configured-rules", tenant.clone()), None);
    if tenant.is_none() && !args.yes && matches!(args.command, RuleCommand::Set { .. } | RuleCommand::Delete)
    {
        confirm("Without -t, this changes the node's rules, which apply to every tenant. Continue?")?;
    }
    match args.command {
        RuleCommand::List { files: true } if job.json => job.show(&configured()?),
        RuleCommand::List { files: true } => print(describe_files(&configured()?).as_bytes()),
        RuleCommand::List { files: false } => {
            let list = job.client.send("GET", &rules, None)?;
            if job.json {
                return job.show(&list);
            }
            if configured()
                .is_ok_and(|found| found["rules"][0].is_object() || found["acl_files"][0].is_object())
            {
                eprintln!("mast: files have more rules; --files lists them");
            }
            if let Some(text) = without_rules(&list) {
                return print(text.as_bytes());
            }
            print(table(&list).as_bytes())
        }
        RuleCommand::Set { file } => {
            let read = user_file::read_text_or_stdin(&file);
            let text = read.map_err(|e| Failure::new(format!("{}: {e}", file.display())))?;
            let parsed: RulesFile = serde_json::from_str(&text)
                .map_err(|e| Failure::new(format!("{}: {e}; write {{\"rules\": [...]}}", file.display())))?;
            let mut body = json!({ "rules": parsed.rules });
            if parsed.rules.is_empty() && parsed.revision == 0 {
                body["revision"] = json!(0);
            }
            let list = job.client.send("PUT", &rules, Some(&body))?;
            match without_rules(&list).filter(|_| !job.json) {
                Some(text) => print(text.as_bytes()),
                None => job.show(&list),
            }
        }
        RuleCommand::Delete => job.send("DELETE", &rules, None),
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

fn table(list: &Value) -> String {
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
    show::table(list["rules"].as_array().map_or(&[][..], Vec::as_slice), &columns)
}

fn describe_files(configured: &Value) -> String {
    let mut text = table(configured);
    for acl in configured["acl_files"].as_array().into_iter().flatten() {
        let [source, file, content] =
            ["source", "file", "text"].map(|key| acl[key].as_str().unwrap_or_default());
        text += &format!("\n# {source} {file}\n{content}");
    }
    text
}

/// Describes a list that has no rules. An empty list and no list have opposite defaults.
fn without_rules(list: &Value) -> Option<&'static str> {
    list["rules"].as_array()?.is_empty().then(|| {
        if list["revision"] == 0 {
            "No stored rules.\n"
        } else {
            "The rule list is empty, which denies by default. `mast rule delete` removes it.\n"
        }
    })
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
}
