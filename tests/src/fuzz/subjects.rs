//! Fuzz target `subjects`: encoding topics, filters and keys as NATS subjects, and decoding subjects from NATS.

use bytes::Bytes;
use mast_core::store::key::Key;
use mast_core::tenant::registry::Registry;
use mast_core::topic::naive::naive_matches;
use mast_core::topic::{Limits, check_filter, check_name};
use mast_nats::subjects::{Kind, Named, Subjects, push_token, read_token};
use mast_nats::wire::{self, Entry, Stored};

/// The subject length limit. It is small, so that fuzz inputs reach it.
const MAX_SUBJECT_BYTES: usize = 120;

/// The input's lines are a topic (or key), a filter, a subject and a header.
///
/// # Panics
///
/// If a value does not round-trip, exceeds the limit or would break a NATS protocol line.
pub fn subjects(data: &[u8]) {
    let bounded = Subjects::new("mast", 0, MAX_SUBJECT_BYTES);
    let mut token = String::new();
    push_token(&mut token, data);
    assert!(is_one_token(&token) && token.len() <= 3 * data.len().max(1), "{token:?}");
    assert_eq!(read_token(&token).as_deref(), Some(data));
    if let Some(key) = Key::from_bytes(Bytes::copy_from_slice(data)) {
        assert_round_trip(&bounded, bounded.key(&key), Named::Key(key));
    }
    let Ok(text) = std::str::from_utf8(data) else { return };
    let mut lines = text.split('\n');
    let (topic, filter) = (lines.next().unwrap_or_default(), lines.next().unwrap_or_default());
    if check_name(topic, &Limits::default()).is_ok() {
        let subject = bounded.topic(Kind::Log, "acme", topic);
        let named = Named::Message { tenant: "acme".to_owned(), topic: topic.to_owned(), kind: Kind::Log };
        assert_round_trip(&bounded, subject, named);
        if check_filter(filter, &Limits::default()).is_ok() {
            assert_filters_agree(filter, topic);
        }
    }
    if let Some(subject) = lines.next() {
        check_untrusted_subject(&bounded, subject, lines.next());
    }
}

fn is_one_token(token: &str) -> bool {
    let is_special = |c: char| c.is_whitespace() || c.is_control() || matches!(c, '.' | '*' | '>');
    !token.is_empty() && !token.contains(is_special)
}

fn encode(subjects: &Subjects, named: &Named) -> Option<String> {
    match named {
        Named::Key(key) => subjects.key(key),
        Named::Message { tenant, topic, kind } => subjects.topic(*kind, tenant, topic),
    }
}

/// Checks that `subject` decodes back to `named`, or is `None` only because it would be too long.
fn assert_round_trip(bounded: &Subjects, subject: Option<String>, named: Named) {
    let whole = encode(&Subjects::new("mast", 0, usize::MAX), &named).expect("there is no length limit");
    match subject {
        Some(subject) => {
            assert!(subject.len() <= MAX_SUBJECT_BYTES && subject == whole);
            assert!(subject.split('.').all(is_one_token), "{subject:?}");
            assert_eq!(bounded.read(&subject), Some(named));
        }
        None => assert!(whole.len() > MAX_SUBJECT_BYTES, "{whole:?}"),
    }
}

fn assert_filters_agree(filter: &str, topic: &str) {
    let unbounded = Subjects::new("mast", 0, usize::MAX);
    let wanted = unbounded.filter(Kind::Log, "acme", filter).expect("there is no length limit");
    let subject = unbounded.topic(Kind::Log, "acme", topic).expect("there is no length limit");
    let covered = nats_matches(&wanted, &subject);
    // NATS has no rule that hides `$` topics from wildcards, so its filter may match more.
    let dollar_wildcard = topic.starts_with('$') && filter.starts_with(['+', '#']);
    assert!(covered == naive_matches(filter, topic) || covered && dollar_wildcard, "{wanted:?} {subject:?}");
}

/// Matches a subject against a filter as nats-server does.
fn nats_matches(filter: &str, subject: &str) -> bool {
    let mut have = subject.split('.');
    for want in filter.split('.') {
        match (want, have.next()) {
            (">", Some(_)) => return true,
            ("*", Some(_)) => {}
            (want, Some(have)) if want == have => {}
            _ => return false,
        }
    }
    have.next().is_none()
}

/// Decodes an untrusted subject and header, which anyone with access to the stream could have written.
fn check_untrusted_subject(bounded: &Subjects, subject: &str, head: Option<&str>) {
    let named = bounded.read(subject);
    if let Some(named) = &named {
        let again = encode(&Subjects::new("mast", 0, usize::MAX), named);
        assert_eq!(again.as_deref(), Some(subject), "each value has exactly one subject");
    }
    let registry = Registry::new(&["acme", "zeta"]).expect("valid tenant names");
    let stored = Stored { head: head.map(str::to_owned), ..Stored::default() };
    if let Entry::Message(append, kind) = wire::read(named.clone(), &stored, &registry) {
        let stored = Stored { head: Some(wire::head_of(&append)), ..Stored::default() };
        let Entry::Message(again, same) = wire::read(named, &stored, &registry) else {
            panic!("{:?} does not decode", stored.head);
        };
        assert_eq!(
            (wire::head_of(&again), &again.message, same),
            (wire::head_of(&append), &append.message, kind)
        );
    }
}
