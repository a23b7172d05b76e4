//! `mast rule`: the rule lists of the node and of tenants.

use super::args::{RuleArgs, RuleCommand};
use super::http::escape;
use super::{print, show};
use crate::admin::rules::RuleSpec;
use crate::cli::Failure;
use crate::user_file;
use serde_json::{Value, json};

pub fn rule(args: RuleArgs) -> Result<(), Failure> {
    let job = args.access.job()?;
    let tenant = job.tenant(args.tenant)?;
    let base = match &tenant {
        Some(tenant) => format!("/api/v1/tenants/{}", escape(tenant)),
        None => "/api/v1".to_owned(),
    };
    let rules = format!("{base}/rules");
    match args.command {
        RuleCommand::List => {
            let list = job.client.send("GET", &rules, None)?;
            if job.json {
                return job.show(&list);
            }
            if let Some(text) = without_rules(&list) {
                return print(text.as_bytes());
            }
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
            print(show::table(list["rules"].as_array().map_or(&[][..], Vec::as_slice), &columns).as_bytes())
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
