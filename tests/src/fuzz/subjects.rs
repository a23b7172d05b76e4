//! Fuzz target `subjects`: encoding topics, filters and keys as NATS subjects, and decoding subjects from NATS.

use bytes::Bytes;
use mast_core::ids::TenantId;
use mast_core::store::key::Key;
use mast_core::topic::naive::naive_matches;
use mast_core::topic::{Limits, check_filter, check_name};
use mast_migrate::single_stream::{self, Named};
use mast_nats::subjects::{Subjects, push_token, read_token};
use mast_nats::wire::{append_of, head_of};

/// The subject length limit. It is small, so that fuzz inputs reach it.
const MAX_SUBJECT_BYTES: usize = 120;

/// The input's lines are a topic (or key), a filter, a subject and a header.
///
/// # Panics
///
/// If a value does not round-trip, exceeds the limit or would break a NATS protocol line.
pub fn subjects(data: &[u8]) {
    let mut token = String::new();
    push_token(&mut token, data);
    assert!(is_one_token(&token) && token.len() <= 3 * data.len().max(1), "{token:?}");
    assert_eq!(read_token(&token).as_deref(), Some(data));
    if let Some(key) = Key::from_bytes(Bytes::copy_from_slice(data)).filter(has_plain_tenant) {
        let subject = assert_bounded(|max| Subjects::in_bucket("mast", max).key(&key));
        assert_eq!(Subjects::in_bucket("mast", usize::MAX).read(&subject), Some(key));
    }
    let Ok(text) = std::str::from_utf8(data) else { return };
    let mut lines = text.split('\n');
    let (topic, filter) = (lines.next().unwrap_or_default(), lines.next().unwrap_or_default());
    if check_name(topic, &Limits::default()).is_ok() {
        let subject = assert_bounded(|max| single_stream::Subjects::new("mast", max).logged("acme", topic));
        let named = Named::Message { tenant: "acme".to_owned(), topic: topic.to_owned() };
        assert_eq!(single_stream::Subjects::new("mast", usize::MAX).read(&subject), Some(named));
        if check_filter(filter, &Limits::default()).is_ok() {
            assert_filters_agree(filter, topic);
        }
    }
    if let Some(subject) = lines.next() {
        check_untrusted_subject(subject, lines.next());
    }
}

fn is_one_token(token: &str) -> bool {
    let is_special = |c: char| c.is_whitespace() || c.is_control() || matches!(c, '.' | '*' | '>');
    !token.is_empty() && !token.contains(is_special)
}

/// Whether a key's tenant has only the characters of a tenant name, which need no escaping.
fn has_plain_tenant(key: &Key) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    key.split().is_some_and(|(_, tenant, _)| !tenant.is_empty() && tenant.bytes().all(is_plain))
}

/// Checks that `encode`, which takes a length limit, fails only if its subject would be too long. Returns the subject.
fn assert_bounded(encode: impl Fn(usize) -> Option<String>) -> String {
    let whole = encode(usize::MAX).expect("there is no length limit");
    assert!(whole.split('.').all(is_one_token), "{whole:?}");
    assert_eq!(encode(MAX_SUBJECT_BYTES).as_ref(), (whole.len() <= MAX_SUBJECT_BYTES).then_some(&whole));
    whole
}

fn assert_filters_agree(filter: &str, topic: &str) {
    let unbounded = single_stream::Subjects::new("mast", usize::MAX);
    let wanted = unbounded.logged("acme", filter).expect("there is no length limit");
    let subject = unbounded.logged("acme", topic).expect("there is no length limit");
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
fn check_untrusted_subject(subject: &str, head: Option<&str>) {
    let bucket = Subjects::in_bucket("mast", usize::MAX);
    if let Some(key) = bucket.read(subject).filter(has_plain_tenant) {
        assert_eq!(bucket.key(&key).as_deref(), Some(subject), "each key has exactly one subject");
    }
    let stream = single_stream::Subjects::new("mast", usize::MAX);
    let Some(Named::Message { topic, .. }) = stream.read(subject) else { return };
    let decode = |head: &str| append_of(head, TenantId(0), &topic, b"");
    if let Some(append) = head.and_then(decode) {
        let head = head_of(&append);
        let again = decode(&head).unwrap_or_else(|| panic!("{head:?} does not decode"));
        assert_eq!((head_of(&again), &again.message), (head, &append.message));
    }
}
