//! Converts dynamic security to stored users and tenant rules. Each role becomes a group and that group's rules.

mod file;
mod lint;
mod rules;

use super::TENANT;
use super::line::Line;
use super::plan::Plan;
use crate::auth::hash::StoredHash;
use crate::clock::Clock;
use crate::import::report::{Outcome, Place};
use crate::model::records::UserObject;
use file::{Client, File};
use std::collections::{BTreeMap, BTreeSet};

/// The file's text, for finding the line of a name.
struct Text {
    file: Place,
    text: String,
}

impl Text {
    fn place_of(&self, value: &str) -> Place {
        let at = self.text.find(&serde_json::Value::from(value).to_string());
        self.file.at(at.map_or(0, |at| self.text[..=at].lines().count()))
    }
}

/// The groups that represent roles, as (role, group name), in the order of their rules. Users can have the same roles
/// in different orders, so a role may need several groups.
#[derive(Default)]
struct Groups<'a>(Vec<(&'a str, String)>);

impl<'a> Groups<'a> {
    /// Returns one group per role, such that their rules are evaluated in the order of `roles`. Adds groups as needed.
    fn assign(&mut self, roles: &[&'a str]) -> Vec<String> {
        let (mut next, mut seen) = (0, BTreeSet::new());
        let groups = roles.iter().filter(|role| seen.insert(**role)).map(|role| {
            let index = self
                .0
                .iter()
                .skip(next)
                .position(|(other, _)| other == role)
                .map_or_else(|| self.add(role), |found| next + found);
            next = index + 1;
            self.0[index].1.clone()
        });
        groups.collect()
    }

    fn add(&mut self, role: &'a str) -> usize {
        // `*` and `%` have a meaning in a rule's patterns.
        let stem: String = role
            .chars()
            .take(40)
            .map(|c| if c.is_ascii_alphanumeric() || "_.".contains(c) { c } else { '-' })
            .collect();
        let mut names =
            (1..).map(|n| if n == 1 && !stem.is_empty() { stem.clone() } else { format!("{stem}~{n}") });
        let name = names.find(|name| self.0.iter().all(|(_, taken)| taken != name)).unwrap_or_default();
        self.0.push((role, name));
        self.0.len() - 1
    }
}

pub(super) fn convert(plan: &mut Plan<'_>, option: &Line) -> Vec<UserObject> {
    let Some((path, text)) = plan.text_of(option) else { return Vec::new() };
    let text = Text { file: Place::file(&path), text };
    let file: File = match serde_json::from_str(&text.text) {
        Ok(file) => file,
        Err(error) => {
            // The text of a type error quotes the value, which could be a password.
            let message = error.to_string();
            let note = message
                .split_once(", expected")
                .filter(|_| message.starts_with("invalid"))
                .map(|(_, rest)| format!("expected{rest}"));
            plan.report.add(
                Outcome::Error,
                &text.file.at(error.line()),
                "dynamic security",
                note.unwrap_or(message),
            );
            return Vec::new();
        }
    };
    lint::check(plan, &text, &file);
    let (mut groups, mut names) = (Groups::default(), BTreeSet::new());
    let mut users = Vec::new();
    for (client, roles) in file.clients.iter().zip(file.roles_of_clients()) {
        if !names.insert(&client.username) {
            plan.report.add(
                Outcome::Error,
                &text.place_of(&client.username),
                "client",
                "this user name appears twice",
            );
        }
        users.extend(
            user(plan, &text, client).map(|user| UserObject { groups: groups.assign(&roles), ..user }),
        );
    }
    rules::write(plan, &text, &file, &groups.0);
    plan.note(
        option,
        Outcome::CarriedOver,
        format!("users: {}, roles: {}; each role is a group", users.len(), file.roles.len()),
    );
    plan.note(
        option,
        Outcome::Changed,
        "manage users with `mast user` or the console; mosquitto_ctrl does not work",
    );
    users
}

fn user(plan: &mut Plan<'_>, text: &Text, client: &Client) -> Option<UserObject> {
    let name = &client.username;
    let mut note =
        |outcome, note: &str| plan.report.add(outcome, &text.place_of(name), &format!("client {name}"), note);
    if name.is_empty() || name.len() > 256 || name.contains(char::is_control) {
        note(Outcome::Decision, "left out: a user name is 1 to 256 bytes without control characters");
        return None;
    }
    let Some(hash) = client.hash() else {
        match client.password {
            Some(_) => note(Outcome::Decision, "left out: its password has no salt or no iterations"),
            None => note(Outcome::NotNeeded, "has no password, so it cannot log in"),
        }
        return None;
    };
    StoredHash::parse(&hash).map_err(|problem| note(Outcome::Error, &problem.to_string())).ok()?;
    let is_pattern = client.clientid.as_ref().is_some_and(|id| id.is_empty() || id.contains(['*', '%']));
    if is_pattern {
        note(Outcome::Decision, "disabled, because mast would read its client ID as a pattern");
    }
    Some(UserObject {
        tenant: TENANT.into(),
        name: name.clone(),
        hash,
        client_id: client.clientid.clone().filter(|id| !id.is_empty()),
        client_type: None,
        attributes: BTreeMap::new(),
        groups: Vec::new(),
        superuser: false,
        enabled: !client.disabled && !is_pattern,
        created: Clock::wall().0,
    })
}
