//! A change that `mast apply` makes: its place in the order, and how it is shown.

use crate::cli::admin::http::escape;
use crate::cli::admin::{Job, show};
use mast_api::manifest::format::{Action, KeyChange, Kind, LimitUse, Outcome, Resource};
use serde_json::Value;

pub(super) struct Change {
    pub kind: Kind,
    pub resource: Resource,
    pub action: Action,
    pub keys: Vec<KeyChange>,
    pub limits: Vec<LimitUse>,
    label: String,
    /// The data that is deleted with the resource.
    pub deletes: Option<String>,
}

impl Change {
    pub fn new(kind: Kind, resource: Resource, label: String, outcome: Outcome) -> Change {
        Change {
            kind,
            resource,
            action: outcome.action,
            keys: outcome.changes,
            limits: outcome.limits,
            label,
            deletes: None,
        }
    }

    pub fn label(&self) -> &str {
        &self.label
    }

    /// Whether it stores a permanent global admin token.
    pub fn replaces_bootstrap(&self) -> bool {
        let is_permanent_admin = self.resource.spec.as_ref().is_some_and(|spec| {
            spec.get("role").is_some_and(|role| role == "admin") && !spec.contains_key("expires")
        });
        self.kind == Kind::Token && self.resource.tenant.is_none() && is_permanent_admin
    }

    /// Asks the broker what a deletion would take with it.
    pub fn describe_data(&mut self, job: &Job) {
        let owner = self
            .resource
            .tenant
            .as_deref()
            .map(|name| format!("/tenants/{}", escape(name)))
            .unwrap_or_default();
        let name = escape(&self.resource.name);
        let counts = |path: &str, fields: &[(&str, &str)]| {
            let found = job.client.get(&format!("/api/v1{owner}/{path}")).unwrap_or_default();
            let count = |(field, unit): &(&str, &str)| {
                found[field]
                    .as_u64()
                    .map_or_else(|| format!("an unknown number of {unit}"), |count| format!("{count} {unit}"))
            };
            Vec::from_iter(fields.iter().map(count)).join(", ")
        };
        self.deletes = Some(match self.kind {
            Kind::Tenant => counts(
                "usage",
                &[
                    ("users", "users"),
                    ("sessions", "sessions"),
                    ("retained_messages", "retained messages"),
                    ("log_messages", "stored messages"),
                ],
            ),
            Kind::Stream => {
                counts(&format!("streams/{name}"), &[("messages", "messages of history"), ("bytes", "bytes")])
            }
            Kind::Group => counts(&format!("groups/{name}"), &[("backlog", "waiting messages")]),
            Kind::Connector => {
                let backlog = counts(&format!("connectors/{name}"), &[("backlog", "waiting messages")]);
                format!(
                    "{backlog}, {}",
                    counts(&format!("connectors/{name}/dead-letters"), &[("total", "dead letters")])
                )
            }
            Kind::SharedConnector => counts(
                &format!("connectors/{name}"),
                &[("backlog", "waiting messages"), ("dead_letters", "dead letters")],
            ),
            _ => return,
        });
    }

    /// Deletions that free a port, filter or name come first. Credentials and rules are replaced before the old ones go.
    pub fn order(&self) -> (u8, Kind) {
        match (self.action, self.kind) {
            (
                Action::Delete,
                Kind::Listener
                | Kind::Stream
                | Kind::Group
                | Kind::Identity
                | Kind::Connector
                | Kind::SharedConnector,
            ) => (0, self.kind),
            (Action::Delete, Kind::Tenant) => (3, self.kind),
            (Action::Delete, Kind::Plan) => (4, self.kind),
            (Action::Delete, _) => (2, self.kind),
            _ => (1, self.kind),
        }
    }

    pub fn text(&self, prune: bool) -> String {
        let name = &self.label;
        let mut text = match self.action {
            Action::Create => format!("+ {name}\n"),
            Action::Update | Action::None => format!("~ {name}\n"),
            Action::Delete if prune => format!("- {name}\n"),
            Action::Delete => format!("? {name} is not in the files; --prune deletes it\n"),
        };
        text.extend(self.deletes.iter().map(|data| format!("    deletes {data}\n")));
        for KeyChange { key, before, after } in &self.keys {
            let (before, after) = (entries(before), entries(after));
            // Of a list, only the entries from the first to the last difference.
            let same = if before == after {
                0
            } else {
                before.iter().zip(&after).take_while(|(a, b)| a == b).count()
            };
            let (before, after) = (&before[same..], &after[same..]);
            let end = if before == after {
                0
            } else {
                before.iter().rev().zip(after.iter().rev()).take_while(|(a, b)| a == b).count()
            };
            for (sign, values) in [('-', before), ('+', after)] {
                for value in values[..values.len() - end].iter().map(ToString::to_string) {
                    let value = if key == "logo" {
                        format!("an image of {} characters", value.len())
                    } else {
                        show::printable(&value)
                    };
                    text += &format!("    {sign} {key}: {value}\n");
                }
            }
        }
        text
    }
}

fn entries(value: &Value) -> Vec<&Value> {
    match value {
        Value::Null => Vec::new(),
        Value::Array(items) if items.iter().any(Value::is_object) => items.iter().collect(),
        _ => vec![value],
    }
}
