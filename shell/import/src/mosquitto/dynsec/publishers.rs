//! Evaluates dynamic security's `publishClientSend` rules, for the publishers of stored messages.

use super::file::{AclType, File};
use mast_core::topic;
use std::cmp::Reverse;
use std::collections::HashMap;

struct Rule {
    filter: String,
    allow: bool,
}

/// Who may publish to which topics. All lists are in the order of evaluation.
#[derive(Default)]
pub(in crate::mosquitto) struct Publishers {
    rules_of_role: HashMap<String, Vec<Rule>>,
    roles_of_user: HashMap<String, Vec<String>>,
    roles_of_anonymous: Vec<String>,
    allows_by_default: bool,
    has_placeholders: bool,
}

impl Publishers {
    pub(super) fn new(file: &File) -> Publishers {
        let mut publishers = Publishers {
            roles_of_anonymous: file.roles_of_anonymous().into_iter().map(String::from).collect(),
            allows_by_default: file.defaults.publish_client_send,
            has_placeholders: file.has_placeholders(),
            ..Publishers::default()
        };
        for role in &file.roles {
            let mut acls =
                Vec::from_iter(role.acls.iter().filter(|acl| acl.acltype == AclType::PublishClientSend));
            acls.sort_by_key(|acl| Reverse(acl.priority));
            let rules = acls.iter().map(|acl| Rule { filter: acl.topic.clone(), allow: acl.allow });
            publishers.rules_of_role.insert(role.rolename.clone(), rules.collect());
        }
        for (client, roles) in file.clients.iter().zip(file.roles_of_clients()) {
            publishers
                .roles_of_user
                .insert(client.username.clone(), roles.into_iter().map(String::from).collect());
        }
        publishers
    }

    pub fn allows(&self, user: Option<&str>, client_id: &str, topic: &str) -> bool {
        let roles = match user {
            Some(user) => self.roles_of_user.get(user),
            None => Some(&self.roles_of_anonymous),
        };
        // The default does not apply to a user that has been deleted.
        let Some(roles) = roles else { return false };
        for rule in roles.iter().filter_map(|role| self.rules_of_role.get(role)).flatten() {
            if self.filter_of(rule, user, client_id).is_some_and(|filter| topic::matches(&filter, topic)) {
                return rule.allow;
            }
        }
        self.allows_by_default
    }

    /// Fills in the placeholders. As in the converted rules, an unusable value grants nothing and widens a denial.
    fn filter_of(&self, rule: &Rule, user: Option<&str>, client_id: &str) -> Option<String> {
        let mut levels = Vec::new();
        for level in rule.filter.split('/') {
            let value = match level {
                "%c" if self.has_placeholders => client_id,
                "%u" if self.has_placeholders => user.unwrap_or_default(),
                _ => {
                    levels.push(level);
                    continue;
                }
            };
            let is_usable = !value.is_empty() && !value.contains(['/', '+', '#']);
            if !is_usable && rule.allow {
                return None;
            }
            levels.push(if is_usable { value } else { "+" });
        }
        Some(levels.join("/"))
    }
}
