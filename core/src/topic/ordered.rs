//! Finds the filters that match a topic in an ordered map, without visiting the others.

use super::filter::is_dollar;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::string::String;
use core::ops::Bound;

/// Calls `each` with the value of every filter that matches `topic`.
pub(crate) fn for_each_match<V>(filters: &BTreeMap<Box<str>, V>, topic: &str, mut each: impl FnMut(&V)) {
    let starts_a_filter = |prefix: &str| {
        let mut later = filters.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        later.next().is_some_and(|(filter, _)| filter.starts_with(prefix))
    };
    // Leading levels of filters, each with its separator, and the levels of the topic that remain after them.
    let mut branches = alloc::vec![(String::new(), Some(topic))];
    while let Some((prefix, rest)) = branches.pop() {
        // [MQTT-4.7.2-1]
        let takes_wildcards = !(prefix.is_empty() && is_dollar(topic));
        if takes_wildcards {
            filters.get(&*[&*prefix, "#"].concat()).into_iter().for_each(&mut each);
        }
        let Some(rest) = rest else { continue };
        let (level, more) = rest.split_once('/').map_or((rest, None), |(level, more)| (level, Some(more)));
        for level in core::iter::once(level).chain(takes_wildcards.then_some("+")) {
            let mut path = [&*prefix, level].concat();
            if more.is_none() {
                filters.get(&*path).into_iter().for_each(&mut each);
            }
            path.push('/');
            if starts_a_filter(&path) {
                branches.push((path, more));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topic::matches;
    use alloc::vec::Vec;

    /// All paths of up to three levels.
    fn paths(levels: &[&str]) -> Vec<String> {
        let longer = |paths: &[String]| {
            Vec::from_iter(paths.iter().flat_map(|path| levels.iter().map(move |l| [path, "/", l].concat())))
        };
        let one = Vec::from_iter(levels.iter().map(|level| String::from(*level)));
        let two = longer(&one);
        [longer(&two), two, one].concat().into_iter().filter(|path| !path.is_empty()).collect()
    }

    #[test]
    fn the_search_finds_exactly_the_filters_that_match() {
        let valid = paths(&["a", "a-", "", "$s", "+", "#"]).into_iter().filter(|path| !path.contains("#/"));
        let filters: BTreeMap<Box<str>, String> = valid.map(|filter| (Box::from(&*filter), filter)).collect();
        for topic in paths(&["a", "a-", "b", "", "$s"]) {
            let mut found = Vec::new();
            for_each_match(&filters, &topic, |filter| found.push(filter.clone()));
            found.sort();
            let expected = Vec::from_iter(filters.values().filter(|filter| matches(filter, &topic)).cloned());
            assert_eq!(found, expected, "{topic}");
        }
    }
}
