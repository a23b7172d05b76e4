//! Fuzz target `auth_files`: password and ACL files in Mosquitto's formats.

use mast_core::authz::{Access, Acl, Grant, Rule, Subject};
use mast_core::topic::naive::naive_matches;
use mast_net::auth::acl_file;
use mast_net::auth::hash::StoredHash;
use mast_net::auth::password_file::{Edit, Edited, PasswordFile, edit_text};
use std::fmt::Write as _;

/// The most expensive hash that is verified, in microseconds.
const MAX_COST_MICROS: u64 = 1100;

/// Parses the input as a password file and as an ACL file.
///
/// # Panics
///
/// If a parsed file does not round-trip, or an ACL's verdict contradicts its rules.
pub fn auth_files(data: &[u8]) {
    let Ok(text) = std::str::from_utf8(data) else { return };
    match PasswordFile::parse(text) {
        Ok(file) => check_passwords(text, &file),
        Err((line, _)) => assert!(line <= text.lines().count()),
    }
    match acl_file::parse(text) {
        Ok(acl) => check_acl(&acl),
        Err((line, _)) => assert!(line as usize <= text.lines().count()),
    }
}

fn check_passwords(text: &str, file: &PasswordFile) {
    let Some(user) = file.users().min() else { return };
    assert!(file.find("").is_none());
    let known = file.find(user).expect("the user is in this file");
    assert!(file.decoy().is_some_and(|decoy| decoy.cost_us() >= known.cost_us()));
    if known.cost_us() <= MAX_COST_MICROS {
        known.verify(b"secret");
    }
    let hash = StoredHash::Sha512 { salt: vec![1], hash: vec![2; 64] };
    let (set, outcome) = edit_text(text, &Edit::Set { user, hash: &hash }).expect("the file is valid");
    assert_eq!(outcome, Edited::Updated, "{user:?}");
    assert_eq!(PasswordFile::parse(&set).map(|f| f.len()).ok(), Some(file.len()));
    let (rest, outcome) = edit_text(text, &Edit::Delete { user }).expect("the file is valid");
    assert_eq!(outcome, Edited::Deleted, "{user:?}");
    assert_eq!(PasswordFile::parse(&rest).map(|f| f.len()).ok(), Some(file.len() - 1));
    for hash in text.lines().filter_map(|line| StoredHash::parse(line.split_once(':')?.1.trim_end()).ok()) {
        let written = hash.to_string();
        let again = StoredHash::parse(&written).expect("freshly encoded data decodes");
        assert_eq!((again.to_string(), again.cost_us()), (written, hash.cost_us()));
    }
}

fn check_acl(acl: &Acl) {
    let again = acl_file::parse(&as_text(acl.rules())).expect("freshly encoded data decodes");
    let plain = |acl: &Acl| acl.rules().iter().map(|r| Rule { line: 0, ..r.clone() }).collect::<Vec<_>>();
    assert_eq!(plain(&again), plain(acl));
    let users =
        [None, Some("ann")].into_iter().chain(acl.rules().iter().take(3).map(|rule| match &rule.subject {
            Subject::User(user) => Some(user.as_str()),
            Subject::Anonymous | Subject::Pattern => None,
        }));
    for user in users {
        for topic in acl.rules().iter().take(3).map(|rule| rule.filter.replace(['+', '#'], "x")) {
            let verdict = acl.check(user, "c", Access::Publish, &topic);
            if !acl.rules().iter().any(|rule| rule.subject == Subject::Pattern) {
                assert_eq!(verdict.allowed, may_publish(acl.rules(), user, &topic), "{user:?} {topic:?}");
            }
        }
    }
}

/// The reference model: a publish is allowed if a matching rule grants it and none denies it.
fn may_publish(rules: &[Rule], user: Option<&str>, topic: &str) -> bool {
    let subject = user.map_or(Subject::Anonymous, |user| Subject::User(user.to_owned()));
    let mut matching =
        rules.iter().filter(|rule| rule.subject == subject && naive_matches(&rule.filter, topic));
    matching.clone().all(|rule| rule.grant != Grant::Deny)
        && matching.any(|rule| matches!(rule.grant, Grant::Write | Grant::ReadWrite))
}

fn as_text(rules: &[Rule]) -> String {
    let (mut out, mut subject) = (String::new(), &Subject::Anonymous);
    for rule in rules {
        let word = if rule.subject == Subject::Pattern { "pattern" } else { "topic" };
        if let Subject::User(user) = &rule.subject
            && rule.subject != *subject
        {
            subject = &rule.subject;
            writeln!(out, "user {user}").expect("writing to a string");
        }
        let grant = match rule.grant {
            Grant::Read => "read",
            Grant::Write => "write",
            Grant::ReadWrite => "readwrite",
            Grant::Deny => "deny",
        };
        writeln!(out, "{word} {grant} {}", rule.filter).expect("writing to a string");
    }
    out
}
