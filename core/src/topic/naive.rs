//! The reference matcher: the rules of MQTT 5, section 4.7, in their most direct form. It is the oracle for
//! tests and fuzz targets, written independently of the optimised matchers. Not for production use.

use alloc::vec::Vec;

/// True if `filter` matches `topic`, by splitting both into levels.
#[must_use]
pub fn naive_matches(filter: &str, topic: &str) -> bool {
    let filter: Vec<&str> = filter.split('/').collect();
    let topic: Vec<&str> = topic.split('/').collect();
    // [MQTT-4.7.2-1]
    if topic[0].starts_with('$') && (filter[0] == "+" || filter[0] == "#") {
        return false;
    }
    if filter[filter.len() - 1] == "#" {
        // The parent and any number of levels below it.
        let parent = &filter[..filter.len() - 1];
        return topic.len() >= parent.len() && same_levels(parent, &topic[..parent.len()]);
    }
    filter.len() == topic.len() && same_levels(&filter, &topic)
}

/// Whether each level of `filter` matches the same level of `topic`. `filter` must not contain `#`.
fn same_levels(filter: &[&str], topic: &[&str]) -> bool {
    filter.iter().zip(topic).all(|(f, t)| *f == "+" || f == t)
}
