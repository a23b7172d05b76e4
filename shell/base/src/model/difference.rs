//! The size-limited difference between two versions of an object, for an audit record.

use super::excerpt::{Excerpt, TEXT_MAX};
use crate::masking::mask_value;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeSet;

/// A path can contain names that users choose.
const PATH_MAX: usize = 256;
/// About what a change takes besides its path and values.
const CHANGE_BYTES: usize = 40;

/// A value that an update has added, removed or replaced.
#[derive(Clone, Debug, Serialize, Deserialize, PartialEq, utoipa::ToSchema)]
pub struct AuditChange {
    /// Its place in the object, such as `rules[22].effect`. Indexes count from 0, and in the former list for a removed item.
    pub path: String,
    /// Null if it was added.
    #[schema(value_type = Option<Value>)]
    pub before: Option<Excerpt>,
    /// Null if it was removed.
    #[schema(value_type = Option<Value>)]
    pub after: Option<Excerpt>,
}

#[derive(Debug, Default)]
pub struct Difference {
    pub changes: Vec<AuditChange>,
    /// Further changes were left out, because these have reached [`TEXT_MAX`].
    pub is_cut: bool,
    bytes: usize,
}

impl Difference {
    /// Secrets are masked first, so a change of one is not listed.
    #[must_use]
    pub fn between(before: &Value, after: &Value) -> Difference {
        let mut difference = Difference::default();
        difference.compare("", &mask_value(before), &mask_value(after));
        difference
    }

    /// An absent value is the same as null.
    fn compare(&mut self, path: &str, before: &Value, after: &Value) {
        if self.is_cut || before == after {
            return;
        }
        match (before, after) {
            (Value::Object(former), Value::Object(current)) => {
                for name in BTreeSet::from_iter(former.keys().chain(current.keys())) {
                    let path = if path.is_empty() { name.clone() } else { format!("{path}.{name}") };
                    self.compare(&path, &before[name.as_str()], &after[name.as_str()]);
                }
            }
            (Value::Array(former), Value::Array(current)) => self.compare_lists(path, former, current),
            _ => self.add(path, before, after),
        }
    }

    /// Aligns equal items, so that one insertion, removal or move does not change all that follow.
    fn compare_lists(&mut self, path: &str, before: &[Value], after: &[Value]) {
        let (mut old, mut new) = (0, 0);
        while !self.is_cut && (old < before.len() || new < after.len()) {
            // How far ahead the other list has this list's next item.
            let distance = |item: Option<&Value>, others: &[Value]| {
                item.and_then(|item| others.iter().position(|other| other == item))
            };
            let kept_at = distance(before.get(old), &after[new..]);
            let known_at = distance(after.get(new), &before[old..]);
            let has_both = old < before.len() && new < after.len();
            let is_pair = has_both && matches!((kept_at, known_at), (None, None) | (Some(0), _));
            let is_removed =
                old < before.len() && kept_at.unwrap_or(usize::MAX) >= known_at.unwrap_or(usize::MAX);
            if is_pair {
                self.compare(&format!("{path}[{new}]"), &before[old], &after[new]);
                old += 1;
                new += 1;
            } else if is_removed {
                self.add(&format!("{path}[{old}]"), &before[old], &Value::Null);
                old += 1;
            } else {
                self.add(&format!("{path}[{new}]"), &Value::Null, &after[new]);
                new += 1;
            }
        }
    }

    fn add(&mut self, path: &str, before: &Value, after: &Value) {
        if self.bytes >= TEXT_MAX {
            self.is_cut = true;
            return;
        }
        let path = path[..path.floor_char_boundary(PATH_MAX)].to_owned();
        let [before, after] = [before, after].map(|value| (!value.is_null()).then(|| Excerpt::new(value)));
        let values: usize = before.iter().chain(&after).map(Excerpt::size).sum();
        self.bytes += CHANGE_BYTES + path.len() + values;
        self.changes.push(AuditChange { path, before, after });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn changes(before: &Value, after: &Value) -> Value {
        let difference = Difference::between(before, after);
        assert!(!difference.is_cut);
        difference.changes.iter().map(|change| json!([change.path, change.before, change.after])).collect()
    }

    #[test]
    fn an_edit_late_in_a_long_list_is_the_only_change() {
        let rules = Vec::from_iter((0..500).map(|n| json!({ "name": n, "effect": "allow" })));
        let before = json!({ "rules": rules });
        let mut after = before.clone();
        after["rules"][422]["effect"] = json!("deny");
        assert_eq!(changes(&before, &after), json!([["rules[422].effect", "allow", "deny"]]));
    }

    #[test]
    fn an_insertion_a_removal_or_a_move_leaves_the_other_items_alone() {
        let before = json!([1, 2, 3, 4]);
        for (after, expected) in [
            (json!([1, 9, 2, 3, 4]), json!([["[1]", null, 9]])),
            (json!([1, 2, 3, 4, 9]), json!([["[4]", null, 9]])),
            (json!([1, 3, 4]), json!([["[1]", 2, null]])),
            (json!([4, 1, 2, 3]), json!([["[0]", null, 4], ["[3]", 4, null]])),
            (json!([2, 3, 4, 1]), json!([["[0]", 1, null], ["[3]", null, 1]])),
        ] {
            assert_eq!(changes(&before, &after), expected);
        }
    }

    #[test]
    fn secrets_are_masked() {
        let after = json!({ "body": ["user=a,password=MARKER"], "url": "http://ann:MARKER@host" });
        let shown = changes(&json!({ "body": ["user=b"] }), &after).to_string();
        assert!(shown.contains("body[0]") && shown.contains("@host") && !shown.contains("MARKER"), "{shown}");
    }

    #[test]
    fn many_changes_are_cut() {
        let difference = Difference::between(&json!([]), &json!(Vec::from_iter(0..10_000)));
        assert!(difference.is_cut && (1..100).contains(&difference.changes.len()));
    }
}
