//! Values filed under NATS subjects with wildcards.

use std::collections::BTreeMap;

/// Bounds recursion. No subscription of mast or JetStream is nearly this deep.
const MAX_TOKENS: usize = 64;

#[derive(Debug)]
pub(super) struct Subjects<T> {
    values: Vec<T>,
    children: BTreeMap<Box<str>, Subjects<T>>,
}

impl<T> Default for Subjects<T> {
    fn default() -> Subjects<T> {
        Subjects { values: Vec::new(), children: BTreeMap::new() }
    }
}

fn first_token(subject: &str) -> (&str, Option<&str>) {
    subject.split_once('.').map_or((subject, None), |(token, rest)| (token, Some(rest)))
}

impl<T> Subjects<T> {
    /// Changes the values of `pattern`. Returns `None` if that has too many tokens.
    pub fn edit<R>(&mut self, pattern: &str, change: impl FnOnce(&mut Vec<T>) -> R) -> Option<R> {
        (pattern.split('.').count() <= MAX_TOKENS).then(|| self.edit_below(Some(pattern), change))
    }

    fn edit_below<R>(&mut self, pattern: Option<&str>, change: impl FnOnce(&mut Vec<T>) -> R) -> R {
        let Some((token, rest)) = pattern.map(first_token) else { return change(&mut self.values) };
        let child = match self.children.get_mut(token) {
            Some(child) => child,
            None => self.children.entry(token.into()).or_default(),
        };
        let result = child.edit_below(rest, change);
        if child.values.is_empty() && child.children.is_empty() {
            self.children.remove(token);
        }
        result
    }

    /// Visits the values of all patterns that match `subject`.
    pub fn for_each<'a>(&'a self, subject: &str, visit: &mut impl FnMut(&'a T)) {
        let (token, rest) = first_token(subject);
        if let Some(tail) = self.children.get(">") {
            tail.values.iter().for_each(&mut *visit);
        }
        let literal = if matches!(token, "*" | ">") { None } else { self.children.get(token) };
        for child in literal.into_iter().chain(self.children.get("*")) {
            match rest {
                Some(rest) => child.for_each(rest, visit),
                None => child.values.iter().for_each(&mut *visit),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcards_match_as_in_nats_and_removal_leaves_nothing() {
        let patterns = ["a", "a.b", "a.*", "a.>", "*.b.c", ">"];
        let mut subjects = Subjects::default();
        patterns.iter().for_each(|pattern| subjects.edit(pattern, |values| values.push(*pattern)).unwrap());
        let matches = |subject| {
            let mut found = Vec::new();
            subjects.for_each(subject, &mut |pattern| found.push(*pattern));
            found.sort_unstable();
            found
        };
        assert_eq!(matches("a"), [">", "a"]);
        assert_eq!(matches("a.b"), [">", "a.*", "a.>", "a.b"]);
        assert_eq!(matches("a.b.c"), ["*.b.c", ">", "a.>"]);
        assert_eq!(matches("a.*"), [">", "a.*", "a.>"]);
        patterns.iter().for_each(|pattern| subjects.edit(pattern, Vec::clear).unwrap());
        assert!(subjects.children.is_empty());
    }
}
