//! Finds the rules of a list that can apply to a client, without visiting those that name only other clients.

use super::ordered::OrderedRule;
use super::policy::Who;
use super::template::Template;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

/// The indexes of a list's rules. Each rule is in exactly one of the three parts.
#[derive(Debug, Default)]
pub(super) struct ClientIndex {
    by_user: BTreeMap<Box<str>, Vec<u32>>,
    by_client_id: BTreeMap<Box<str>, Vec<u32>>,
    others: Vec<u32>,
}

/// The names that the patterns match, if there are any and none has a wildcard or a placeholder.
fn names(patterns: &[Template]) -> Option<Vec<&str>> {
    if patterns.is_empty() {
        return None;
    }
    patterns.iter().map(|pattern| pattern.plain().filter(|name| !name.contains('*'))).collect()
}

impl ClientIndex {
    pub fn new(rules: &[OrderedRule]) -> ClientIndex {
        let mut index = ClientIndex::default();
        for (number, rule) in (0..).zip(rules) {
            // A connector also matches other names than its own, which all start with `$`.
            let users =
                names(&rule.conditions.users).filter(|users| !users.iter().any(|user| user.starts_with('$')));
            // The client ID of a tenant's connector can count as empty.
            let client_ids = names(&rule.conditions.client_ids).filter(|ids| !ids.contains(&""));
            let (part, names) = match (users, client_ids) {
                (_, Some(client_ids)) => (&mut index.by_client_id, client_ids),
                (Some(users), None) => (&mut index.by_user, users),
                (None, None) => {
                    index.others.push(number);
                    continue;
                }
            };
            for name in names {
                part.entry(name.into()).or_default().push(number);
            }
        }
        index
    }

    /// In ascending order. The caller must still check their conditions.
    pub fn candidates(&self, who: &Who<'_>) -> Vec<u32> {
        let of_user = self.by_user.get(who.user.unwrap_or_default());
        let parts = [Some(&self.others), of_user, self.by_client_id.get(who.client_id)];
        let mut rules = Vec::from_iter(parts.into_iter().flatten().flatten().copied());
        rules.sort();
        rules.dedup();
        rules
    }
}
