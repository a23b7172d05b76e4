//! Generates the tenant rules for dynamic security's roles and default access.

use super::Text;
use super::file::{Acl, AclType, File, Role};
use crate::mosquitto::TENANT;
use crate::mosquitto::plan::Plan;
use crate::report::Outcome;
use mast_config::rules::is_filter;
use mast_core::topic::has_wildcard;
use std::cmp::Reverse;
use std::collections::BTreeMap;

const SHARED: &str = "$share/";
/// Starts a placeholder in mast's rules, which have no escape for it. Mosquitto takes it literally.
const PLACEHOLDER: &str = "${";

struct Rule {
    action: &'static str,
    allow: bool,
    /// Empty: every topic.
    topics: Vec<String>,
}

/// Writes the rules. `groups` lists (role, group name) in evaluation order.
pub(super) fn write(plan: &mut Plan<'_>, text: &Text, file: &File, groups: &[(&str, String)]) {
    let mut by_role = BTreeMap::new();
    for role in &file.roles {
        if by_role.insert(&*role.rolename, rules_of(plan, text, role, file.has_placeholders())).is_some() {
            plan.report.add(
                Outcome::Error,
                &text.place_of(&role.rolename),
                "role",
                "this name appears twice",
            );
        }
    }
    let of_role = |role: &str| by_role.get(role).into_iter().flatten();
    for (role, group) in groups {
        for (number, rule) in (1..).zip(of_role(role)) {
            add(plan, text, &format!("{group} #{number}"), rule, Some(("groups", group)));
        }
    }
    for (number, rule) in (1..).zip(file.roles_of_anonymous().into_iter().flat_map(of_role)) {
        add(plan, text, &format!("anonymous clients #{number}"), rule, Some(("users", "")));
    }
    let defaults = &file.defaults;
    for (action, allow) in [
        ("subscribe-pattern", defaults.subscribe),
        ("receive", defaults.publish_client_receive),
        ("publish", defaults.publish_client_send),
    ] {
        add(plan, text, &format!("default {action}"), &Rule { action, allow, topics: Vec::new() }, None);
    }

    let acls = || file.roles.iter().flat_map(|role| &role.acls);
    let is_unsubscribe = |acl: &Acl| acl.acltype >= AclType::UnsubscribeLiteral;
    if !defaults.unsubscribe || acls().any(|acl| is_unsubscribe(acl) && !acl.allow) {
        plan.report.add(
            Outcome::Changed,
            &text.file,
            "unsubscribe",
            "a client can always remove its own subscriptions",
        );
    }
    if !can_keep_sharing(file) {
        plan.table("mqtt").set("shared_available", false);
        let note = "turned off, because some clients had none; see mqtt.shared_available";
        plan.report.add(Outcome::Changed, &text.file, "shared subscriptions", note);
    }
}

/// Whether Mosquitto lets every client share each filter that it may subscribe to. Mosquitto checks the whole of
/// `$share/group/filter`, and mast lets a client share any filter that it may read.
fn can_keep_sharing(file: &File) -> bool {
    let subscribes = |acl: &&Acl| acl.acltype <= AclType::SubscribePattern;
    let may_deny_sharing = |acl: &Acl| {
        let is_pattern = acl.acltype == AclType::SubscribePattern;
        !acl.allow && (acl.topic.starts_with(SHARED) || (is_pattern && acl.topic.starts_with(['+', '#'])))
    };
    let allows_all = |acl: &Acl| acl.allow && acl.acltype == AclType::SubscribePattern && acl.topic == "#";
    file.roles.iter().all(|role| {
        let acls = || role.acls.iter().filter(subscribes);
        let is_covered = file.defaults.subscribe || acls().any(allows_all) || acls().all(|acl| !acl.allow);
        is_covered && !acls().any(may_deny_sharing)
    })
}

fn add(plan: &mut Plan<'_>, text: &Text, name: &str, rule: &Rule, condition: Option<(&'static str, &str)>) {
    let section = plan.document.element(&format!("tenant.{TENANT}.rule"), &text.file);
    section
        .set("name", name)
        .set("effect", if rule.allow { "allow" } else { "deny" })
        .set("action", rule.action);
    if let Some((key, pattern)) = condition {
        section.set(key, [pattern]);
    }
    if let Some(attribute) = text.attribute {
        section.set("attributes", [attribute]);
    }
    if !rule.topics.is_empty() {
        section.set("topics", &rule.topics);
    }
}

fn rules_of(plan: &mut Plan<'_>, text: &Text, role: &Role, placeholders: bool) -> Vec<Rule> {
    let mut note = |outcome, value: &str, note: &str| {
        plan.report.add(outcome, &text.place_of(value), &format!("role {}", role.rolename), note)
    };
    let mut acls: Vec<&Acl> = role.acls.iter().collect();
    // A literal is looked up by its text, so its priority does not matter.
    acls.sort_by_key(|acl| {
        (
            acl.acltype,
            Reverse(if acl.acltype == AclType::SubscribeLiteral {
                i64::from(!acl.allow)
            } else {
                acl.priority
            }),
        )
    });
    let exact_only = role.allowwildcardsubs == Some(false);
    let mut rules: Vec<Rule> = Vec::new();
    for acl in acls {
        let action = match acl.acltype {
            AclType::SubscribeLiteral => "subscribe-literal",
            AclType::SubscribePattern => "subscribe-pattern",
            AclType::PublishClientReceive => "receive",
            AclType::PublishClientSend => "publish",
            AclType::UnsubscribeLiteral | AclType::UnsubscribePattern => continue,
        };
        let subscribes = acl.acltype <= AclType::SubscribePattern;
        if acl.topic.is_empty() || !is_filter(&acl.topic) || acl.topic.contains('\0') {
            note(Outcome::Error, &acl.topic, "a topic is not a valid filter");
        } else if subscribes && acl.topic.starts_with(SHARED) {
            note(Outcome::Decision, &acl.topic, "left out: in mast, a $share rule grants no topics");
        } else if acl.topic.contains(PLACEHOLDER) && acl.allow {
            note(Outcome::Decision, &acl.topic, "left out: mast would read ${ in its topic as a placeholder");
        } else if acl.topic.contains(PLACEHOLDER) {
            note(
                Outcome::Decision,
                &acl.topic,
                "denies more: mast would read ${ in its topic as a placeholder",
            );
            let action = if subscribes { "subscribe-pattern" } else { action };
            rules.push(Rule { action, allow: false, topics: topics_of(acl, placeholders) });
        } else if !(subscribes && exact_only && acl.allow && has_wildcard(&acl.topic)) {
            let topics = topics_of(acl, placeholders);
            match rules.last_mut().filter(|last| (last.action, last.allow) == (action, acl.allow)) {
                Some(last) if topics.is_empty() || last.topics.is_empty() => last.topics.clear(),
                Some(last) => last.topics.extend(topics),
                None => rules.push(Rule { action, allow: acl.allow, topics }),
            }
        }
    }
    if exact_only {
        note(
            Outcome::Decision,
            &role.rolename,
            "mast has no allowwildcardsubs; members may subscribe only to the topics that this role names without wildcards",
        );
        rules.push(Rule { action: "subscribe-pattern", allow: false, topics: Vec::new() });
    }
    rules
}

/// A level with [`PLACEHOLDER`] becomes `+`, which is safe only in a denial.
fn topics_of(acl: &Acl, placeholders: bool) -> Vec<String> {
    // A leading `+` would not match this topic.
    if acl.topic.split('/').next().is_some_and(|first| first.starts_with('$') && first.contains(PLACEHOLDER))
    {
        return Vec::new();
    }
    let placeholders = placeholders && acl.acltype != AclType::SubscribeLiteral;
    let escape = |level: &str| match level {
        "%c" | "%u" if placeholders => level.to_owned(),
        _ if level.contains(PLACEHOLDER) => "+".to_owned(),
        _ => level.replace('%', "%%"),
    };
    let topic = acl.topic.split('/').map(escape).collect::<Vec<_>>().join("/");
    // In a subscription pattern, a leading wildcard also covers `$SYS`.
    match (acl.acltype, topic.strip_prefix('+')) {
        (AclType::SubscribePattern, _) if topic == "#" => Vec::new(),
        (AclType::SubscribePattern, Some(rest)) => vec![format!("$SYS{rest}"), topic],
        _ => vec![topic],
    }
}
