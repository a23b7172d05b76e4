//! Converts the authenticator chain. An authenticator can refuse a client that a later one would accept, so the chain
//! ends at the first one that cannot be converted completely.

use super::database::Database;
use super::format::node::Node;
use super::installation::Installation;
use super::plan::Plan;
use super::{http, jwt, users};
use crate::report::{Outcome, Place};

pub(super) enum Chain {
    /// EMQX accepts every client.
    Open,
    /// The names of mast's authenticators. Without any, no client is accepted.
    Checked(Vec<&'static str>),
}

/// Sets `only_database` if every accepted client is a user of a PostgreSQL database.
pub(super) fn convert(
    plan: &mut Plan<'_>,
    emqx: &mut Installation,
    only_database: &mut Option<Database>,
) -> Chain {
    let config = &emqx.config;
    if config.get("authentication").is_none() {
        if !plan.inputs.users.is_empty() {
            let note = "not configured, so the users are checked with the built-in database's defaults";
            plan.report.add(Outcome::Changed, config.place(), "authentication", note);
            users::convert(plan, &Node::empty(config.place().clone()), &mut emqx.tables);
            return Chain::Checked(vec!["password"]);
        }
        if !emqx.has_main_file || emqx.tables.has_records(users::TABLE) {
            let note = "not in these files; pass the file that sets it, or one with `authentication = []`";
            plan.report.add(Outcome::Decision, config.place(), "authentication", note);
            return Chain::Checked(Vec::new());
        }
    }
    let enabled = Vec::from_iter(config.items("authentication").into_iter().filter(|node| node.is_enabled()));
    let mut names = Vec::new();
    let mut has_ended = false;
    let mut has_built_in = false;
    let mut database = None;
    for node in &enabled {
        let mechanism = node.text("mechanism").unwrap_or_default();
        let backend = node.text("backend").unwrap_or_default();
        let subject = format!("authenticator {mechanism:.32} {backend:.32}");
        let subject = subject.trim_end();
        let converted = match (mechanism, backend) {
            // These pass on every client that sends a password.
            ("scram" | "gssapi", _) => {
                plan.leave_out(node, subject, "enhanced authentication is not converted");
                continue;
            }
            ("password_based", "mysql" | "mongodb" | "redis" | "ldap") => {
                Err("mast cannot query it; put an HTTP service in front of it".into())
            }
            _ if has_ended => {
                Err("an earlier authenticator is incomplete, and might refuse its clients".into())
            }
            _ if node.text("precondition").is_some() => Err("mast has no preconditions".into()),
            ("password_based", "built_in_database") if !names.contains(&"password") => {
                has_ended = !users::convert(plan, node, &mut emqx.tables);
                has_built_in = true;
                Ok("password")
            }
            // mast asks the database right after its own users.
            ("password_based", "postgresql")
                if database.is_none() && (!has_built_in || names.last() == Some(&"password")) =>
            {
                Database::convert(plan, node).map(|converted| {
                    database = Some(converted);
                    "password"
                })
            }
            ("password_based", "http") if !names.contains(&"http") => {
                http::authenticator(plan, node).map(|()| "http")
            }
            ("jwt", _) if !names.contains(&"jwt") => {
                // EMQX then refuses a client without a token, which mast would pass on.
                has_ended = node.text("on_missing_jwt") == Some("deny");
                jwt::convert(plan, node).map(|()| "jwt")
            }
            ("password_based", "built_in_database" | "postgresql" | "http") | ("jwt", _) => {
                Err("only one authenticator of each kind is converted, and PostgreSQL only right after the built-in database"
                    .into())
            }
            _ => Err("mast has no authenticator of this kind".into()),
        };
        match converted {
            Ok(name) => {
                if names.last() == Some(&"http") {
                    let note = "it gets a client only if the HTTP service returns `ignore` or 404, and not during an outage";
                    plan.report.add(Outcome::Changed, node.place(), subject, note);
                }
                if names.last() != Some(&name) {
                    names.push(name);
                }
                plan.report.add(Outcome::CarriedOver, node.place(), subject, "");
            }
            Err(reason) => {
                has_ended = true;
                plan.leave_out(node, subject, &reason);
            }
        }
    }
    if names == ["password"] && !has_built_in {
        *only_database = database;
    }
    if !has_built_in {
        for path in &plan.inputs.users {
            plan.report.add(
                Outcome::Decision,
                &Place::file(path),
                "not imported",
                "no converted authenticator uses the built-in database",
            );
        }
    }
    if enabled.is_empty() { Chain::Open } else { Chain::Checked(names) }
}
