//! MQTT topics as NATS subjects. Each level is one token. Characters with a meaning in NATS are percent-encoded, and an
//! empty level is `%`, so a topic can neither add tokens nor name a wildcard or a `$` subject.

use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};
use std::borrow::Cow;

const SPECIAL: &AsciiSet = &CONTROLS.add(b' ').add(b'.').add(b'*').add(b'>').add(b'%').add(b'$');
const NOT_IN_LEVEL: &AsciiSet = &CONTROLS.add(b'/').add(b'+').add(b'#');

fn token(level: &str) -> Cow<'_, str> {
    if level.is_empty() { "%".into() } else { utf8_percent_encode(level, SPECIAL).into() }
}

pub(super) fn of_topic(topic: &str) -> String {
    Vec::from_iter(topic.split('/').map(token)).join(".")
}

pub(super) fn to_topic(subject: &str) -> String {
    let level = |token: &str| -> String {
        let is_level = |text: &Cow<'_, str>| !text.contains(|c: char| c.is_control() || "/+#".contains(c));
        match percent_decode_str(token).decode_utf8().ok().filter(is_level) {
            _ if token == "%" => String::new(),
            Some(level) => level.into_owned(),
            None => utf8_percent_encode(token, NOT_IN_LEVEL).to_string(),
        }
    };
    Vec::from_iter(subject.split('.').map(level)).join("/")
}

/// The subject filters for MQTT filters. `a/#` also matches `a`, which needs a filter of its own.
pub(super) fn filters<'a>(mqtt: impl Iterator<Item = &'a str>) -> Vec<String> {
    let mut filters = Vec::new();
    for filter in mqtt {
        let tokens = filter.split('/').map(|level| match level {
            "+" => "*".into(),
            "#" => ">".into(),
            level => token(level),
        });
        let subject = Vec::from_iter(tokens).join(".");
        filters.extend(subject.strip_suffix(".>").map(str::to_owned));
        filters.push(subject);
    }
    filters.sort();
    filters.dedup();
    // JetStream refuses a filter that another one covers.
    let covered = |inner: &String| filters.iter().any(|outer| outer != inner && covers(outer, inner));
    filters.iter().filter(|filter| !covered(filter)).cloned().collect()
}

fn covers(outer: &str, inner: &str) -> bool {
    let mut inner = inner.split('.');
    for token in outer.split('.') {
        match inner.next() {
            Some(_) if token == ">" => return true,
            Some(other) if token == other || token == "*" && other != ">" => {}
            Some(_) | None => return false,
        }
    }
    inner.next().is_none()
}

pub(super) fn first_match(filters: &[String], subject: &str) -> Option<usize> {
    filters.iter().position(|filter| covers(filter, subject))
}

/// Whether a subject belongs to NATS itself or to a mast cluster of this name.
pub(super) fn is_reserved(subject: &str, cluster: &str) -> bool {
    let first = subject.split('.').next().unwrap_or_default();
    first == cluster || first.starts_with(['$', '_'])
}

pub(super) fn is_own_stream(stream: &str, cluster: &str) -> bool {
    let stream = stream.to_ascii_lowercase();
    stream.trim_start_matches("kv_").starts_with(&format!("{}_", cluster.to_ascii_lowercase()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topic_converts_to_a_literal_subject_and_back() {
        for (topic, subject) in [
            ("plant/line-1/temp", "plant.line-1.temp"),
            ("/a b/*/>/x.y/", "%.a%20b.%2A.%3E.x%2Ey.%"),
            ("$JS/API/100%", "%24JS.API.100%25"),
            ("größe", "gr%C3%B6%C3%9Fe"),
        ] {
            assert_eq!(of_topic(topic), subject);
            assert_eq!(to_topic(subject), topic);
        }
        assert_eq!(to_topic("a/b.+.%23.%00"), "a%2Fb/%2B/%23/%00");
    }

    #[test]
    fn subject_filters_covered_by_another_are_removed() {
        assert_eq!(filters(["a/#", "a/+/c", "b/+", "b/x"].into_iter()), ["a", "a.>", "b.*"]);
    }

    #[test]
    fn the_subjects_and_streams_of_nats_and_mast_are_reserved() {
        for subject in ["mast.part.1.msg", "$JS.API.INFO", "$KV.mast_state.x", "_INBOX.a"] {
            assert!(is_reserved(subject, "mast"), "{subject}");
        }
        assert!(!is_reserved("master.x", "mast"));
        assert!(is_own_stream("MAST_LOG_1", "mast") && is_own_stream("KV_mast_state", "mast"));
        assert!(!is_own_stream("MASTER", "mast"));
    }
}
