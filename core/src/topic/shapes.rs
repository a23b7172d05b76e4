//! A small set of topic filters that covers any number of others. An edge receives from its cluster only the topics
//! that match its shapes.

use alloc::boxed::Box;
use alloc::vec::Vec;

/// A level with more values than this becomes `+`.
const MAX_VALUES: usize = 16;
const MAX_SHAPES: usize = 64;
/// Longer filters are shortened with `#`.
const MAX_LEVELS: usize = 12;
const MAX_BYTES: usize = 256;

/// At most 64 filters, none of which covers another. Unlike in MQTT, a leading wildcard also matches `$` topics.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Shapes {
    sorted: Vec<Box<str>>,
}

crate::field::fields! { Shapes { sorted } }

fn covers(shape: &str, filter: &str) -> bool {
    let mut levels = filter.split('/');
    for wanted in shape.split('/') {
        match (wanted, levels.next()) {
            ("#", _) => return true,
            (_, None | Some("#")) => return false,
            (_, Some(level)) if wanted != "+" && wanted != level => return false,
            _ => {}
        }
    }
    levels.next().is_none()
}

/// The narrowest filter that covers both.
fn merged(a: &str, b: &str) -> Box<str> {
    let (mut a, mut b, mut levels) = (a.split('/'), b.split('/'), Vec::new());
    while levels.last() != Some(&"#") {
        levels.push(match (a.next(), b.next()) {
            (None, None) => break,
            (None | Some("#"), _) | (_, None | Some("#")) => "#",
            (Some(a), Some(b)) => {
                if a == b {
                    a
                } else {
                    "+"
                }
            }
        });
    }
    levels.join("/").into()
}

fn shortened(filter: &str) -> Vec<&str> {
    let (mut levels, mut bytes) = (Vec::new(), 0);
    for level in filter.split('/') {
        bytes += level.len();
        if levels.len() == MAX_LEVELS || bytes > MAX_BYTES {
            levels.push("#");
            break;
        }
        levels.push(level);
    }
    levels
}

impl Shapes {
    /// Whether one shape matches a topic, or every topic of a filter.
    #[must_use]
    pub fn covers(&self, filter: &str) -> bool {
        self.iter().any(|shape| covers(shape, filter))
    }

    /// Whether every shape of `other` is covered.
    #[must_use]
    pub fn covers_all(&self, other: &Shapes) -> bool {
        other.iter().all(|shape| self.covers(shape))
    }

    /// Widens the set to cover a valid filter. Returns false if it was covered already.
    pub fn add(&mut self, filter: &str) -> bool {
        if self.covers(filter) {
            return false;
        }
        let shape = self.generalized(&shortened(filter));
        self.sorted.retain(|other| !covers(&shape, other));
        let at = self.sorted.partition_point(|other| *other < shape);
        self.sorted.insert(at, shape);
        true
    }

    fn generalized(&self, levels: &[&str]) -> Box<str> {
        let replaced = |wider: &str| self.iter().filter(|shape| covers(wider, shape)).count();
        let with_plus = |at: usize| [&levels[..at], &["+"], &levels[at + 1..]].concat().join("/");
        let mut wider = (0..levels.len()).filter(|at| levels[*at] != "#").map(with_plus);
        let shape = wider.find(|wider| replaced(wider) >= MAX_VALUES).unwrap_or_else(|| levels.join("/"));
        if self.sorted.len() - replaced(&shape) < MAX_SHAPES {
            return shape.into();
        }
        let literals = |filter: &str| filter.split('/').filter(|level| !matches!(*level, "+" | "#")).count();
        let merges = self.iter().map(|other| merged(&shape, other));
        merges.max_by_key(|wider| (literals(wider), replaced(wider))).unwrap_or_else(|| shape.into())
    }

    /// The shapes in byte order.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &str> {
        self.sorted.iter().map(|shape| &**shape)
    }

    /// Whether no topic matches.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.sorted.is_empty()
    }
}

impl<T: AsRef<str>> FromIterator<T> for Shapes {
    fn from_iter<I: IntoIterator<Item = T>>(filters: I) -> Shapes {
        let mut shapes = Shapes::default();
        for filter in filters {
            shapes.add(filter.as_ref());
        }
        shapes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::format;

    #[test]
    fn summarizing_filters_replaces_many_device_ids_with_a_wildcard_and_keeps_other_levels() {
        let shapes: Shapes = (0..5000)
            .flat_map(|id| ["cmd", "config/#", "ota"].map(|end| format!("dev/{id}/{end}")))
            .collect();
        assert!(shapes.iter().eq(["dev/+/cmd", "dev/+/config/#", "dev/+/ota"]));
        assert!(!shapes.covers("dev/1/telemetry"));
    }

    #[test]
    fn a_filter_summary_is_bounded_covers_every_filter_and_has_no_redundant_entry() {
        for seed in 0..20 {
            let mut rng = crate::rng::Rng::new(seed);
            let mut draw = |below: u64| rng.next_u64() % below;
            let filters: Vec<_> = (0..200)
                .map(|_| {
                    let levels: Vec<_> = (0..3 + draw(1 + seed))
                        .map(|_| match draw(9) {
                            0 => "+".into(),
                            n => format!("{n}"),
                        })
                        .collect();
                    levels.join("/") + if draw(5) == 0 { "/#" } else { "" }
                })
                .collect();
            let shapes: Shapes = filters.iter().collect();
            assert!(shapes.iter().len() <= MAX_SHAPES);
            for topic in filters
                .iter()
                .flat_map(|filter| ["", "/x/y"].map(|rest| filter.replace('+', "x").replace("/#", rest)))
            {
                assert!(shapes.iter().any(|shape| crate::topic::matches(shape, &topic)), "{topic}");
            }
            assert!(shapes.iter().all(|a| shapes.iter().filter(|b| covers(a, b)).count() == 1));
        }
    }
}
