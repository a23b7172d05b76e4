//! Converts dynamic security to stored users and tenant rules. Each role becomes a group and that group's rules.

mod file;
mod lint;
mod publishers;
mod rules;

use super::TENANT;
use super::line::Line;
use super::plan::Plan;
use crate::report::{Outcome, Place};
use file::{Client, File};
use mast_base::clock::Clock;
use mast_base::model::records::UserObject;
use mast_base::user_file::lines::Lines;
use mast_core::identity::{RESERVED_USER_REASON, is_reserved_user};
use mast_net::auth::hash::StoredHash;
use std::collections::{BTreeMap, BTreeSet, HashMap};

pub(super) use publishers::Publishers;

/// The file's text, for finding the line of a name.
struct Text {
    file: Place,
    text: String,
    /// The line on which each JSON string first occurs.
    lines: HashMap<String, usize>,
    /// The attribute that the file's rules require.
    attribute: Option<&'static str>,
}

impl Text {
    fn new(file: Place, text: String) -> Text {
        let (mut lines, breaks, mut at) = (HashMap::new(), Lines::of(&text), 0);
        while let Some(quote) = text[at..].find('"').map(|offset| at + offset) {
            let mut strings = serde_json::Deserializer::from_str(&text[quote..]).into_iter::<String>();
            let Some(Ok(string)) = strings.next() else { break };
            lines.entry(string).or_insert_with(|| breaks.at(quote));
            at = quote + strings.byte_offset();
        }
        Text { file, text, lines, attribute: None }
    }

    fn place_of(&self, value: &str) -> Place {
        self.file.at(self.lines.get(value).copied().unwrap_or(0))
    }
}

/// The groups that represent roles, as (role, group name), in the order of their rules. Users can have the same roles
/// in different orders, so a role may need several groups.
#[derive(Default)]
struct Groups<'a> {
    all: Vec<(&'a str, String)>,
    /// Each role's indexes in `all`, ascending.
    of_role: HashMap<&'a str, Vec<usize>>,
    /// How many group names have been derived from each stem.
    stems: HashMap<String, usize>,
}

impl<'a> Groups<'a> {
    /// Returns one group per role, such that their rules are evaluated in the order of `roles`. Adds groups as needed.
    fn assign(&mut self, roles: &[&'a str]) -> Vec<String> {
        let (mut next, mut seen) = (0, BTreeSet::new());
        let groups = roles.iter().filter(|role| seen.insert(**role)).map(|role| {
            let own = self.of_role.get(role).map_or(&[][..], Vec::as_slice);
            let found = own.get(own.partition_point(|index| *index < next)).copied();
            let index = found.unwrap_or_else(|| self.add(role));
            next = index + 1;
            self.all[index].1.clone()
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
        let uses = self.stems.entry(stem.clone()).or_default();
        *uses += 1;
        let name = if *uses == 1 && !stem.is_empty() { stem } else { format!("{stem}~{uses}") };
        self.of_role.entry(role).or_default().push(self.all.len());
        self.all.push((role, name));
        self.all.len() - 1
    }
}

/// With `attribute`, the rules apply only to clients that have it.
pub(super) fn convert(
    plan: &mut Plan<'_>,
    option: &Line,
    attribute: Option<&'static str>,
) -> (Vec<UserObject>, Publishers) {
    let Some((path, text)) = plan.text_of(option) else { return Default::default() };
    let text = Text { attribute, ..Text::new(Place::file(&path), text) };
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
            return Default::default();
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
    rules::write(plan, &text, &file, &groups.all);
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
    (users, Publishers::new(&file))
}

fn user(plan: &mut Plan<'_>, text: &Text, client: &Client) -> Option<UserObject> {
    let name = &client.username;
    let mut note =
        |outcome, note: &str| plan.report.add(outcome, &text.place_of(name), &format!("client {name}"), note);
    if name.is_empty() || name.len() > 256 || name.contains(char::is_control) {
        note(Outcome::Decision, "left out: a user name is 1 to 256 bytes without control characters");
        return None;
    }
    if is_reserved_user(name) {
        note(Outcome::Decision, &format!("left out: {RESERVED_USER_REASON}"));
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
        needs_prefix: false,
        replaced_hashes: Vec::new(),
        password_history: Vec::new(),
    })
}
