//! Hashes of an edge's subscriptions, with which its relay omits the logged messages that none of them matches.
//!
//! For each omitted message, the relay sends the subject. The edge checks those against its current subscriptions, so a relay
//! with outdated hashes cannot make it miss a message.

use async_nats::Message;
use bytes::{Buf as _, BufMut as _, Bytes};
use std::collections::{HashMap, HashSet};
use std::time::Duration;
use tokio::time::Instant;

/// The subject of a delivery that stands for omitted ones. Its payload has their subjects, and its reply
/// subject is that of the last.
pub(crate) const OMITTED: &str = "omitted";
/// A larger set matches everything.
pub(crate) const MAX_DIGESTS: usize = 1 << 18;
pub(crate) const DIGEST_BYTES: usize = 10;
/// A tenant whose filters have their wildcards in more ways than this receives all its messages.
const MAX_MASKS: usize = 16;
const MAX_LIST_BYTES: usize = 8 << 10;
const MAX_LIST_AGE: Duration = Duration::from_millis(100);

/// The hash of a filter. Only its first 14 levels count.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Digest {
    tenant: u32,
    /// A bit for each token that is not a wildcard.
    mask: u16,
    tokens: u32,
}

/// A partition's subject after its number: the kind of record, and the remaining tokens.
fn split(subject: &str) -> Option<(&str, &str)> {
    subject.splitn(4, '.').nth(3)?.split_once('.')
}

fn hash_token(tokens: &str, index: usize) -> u32 {
    crc32fast::hash(tokens.split('.').nth(index).unwrap_or_default().as_bytes())
}

fn hash_masked(tokens: &str, mask: u16) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    for (_, token) in (0..u16::BITS).zip(tokens.split('.')).filter(|(bit, _)| mask & 1 << bit != 0) {
        hasher.update(token.as_bytes());
        hasher.update(b".");
    }
    hasher.finalize()
}

impl Digest {
    /// `subject` matches single messages of one tenant in a partition.
    pub fn of(subject: &str) -> Digest {
        let (_, tokens) = split(subject).unwrap_or_default();
        let literals =
            (0..u16::BITS).zip(tokens.split('.')).filter(|(_, token)| !matches!(*token, "*" | ">"));
        let mask = literals.fold(0, |mask, (bit, _)| mask | 1 << bit);
        Digest { tenant: hash_token(tokens, 1), mask, tokens: hash_masked(tokens, mask) }
    }
}

pub(crate) fn encode<'a>(digests: impl Iterator<Item = &'a Digest>) -> Bytes {
    let mut out = Vec::new();
    for digest in digests {
        out.put_u32(digest.tenant);
        out.put_u16(digest.mask);
        out.put_u32(digest.tokens);
    }
    out.into()
}

#[derive(Debug, Default)]
pub(crate) struct DigestSet {
    masks: HashMap<u32, Vec<u16>>,
    digests: HashSet<Digest>,
}

impl DigestSet {
    pub fn insert(&mut self, digest: Digest) {
        if self.digests.len() <= MAX_DIGESTS {
            let masks = self.masks.entry(digest.tenant).or_default();
            if masks.len() <= MAX_MASKS && !masks.contains(&digest.mask) {
                masks.push(digest.mask);
            }
            self.digests.insert(digest);
        }
    }

    pub fn insert_encoded(&mut self, encoded: &[u8]) {
        for digest in encoded.as_chunks::<DIGEST_BYTES>().0 {
            let mut fields = &digest[..];
            self.insert(Digest {
                tenant: fields.get_u32(),
                mask: fields.get_u16(),
                tokens: fields.get_u32(),
            });
        }
    }

    /// False only for a message or pack that no filter matches.
    pub fn may_match(&self, subject: &str) -> bool {
        match split(subject) {
            _ if self.digests.len() > MAX_DIGESTS => true,
            Some(("pack", tokens)) => self.masks.contains_key(&hash_token(tokens, 0)),
            Some(("msg", tokens)) => {
                let tenant = hash_token(tokens, 1);
                let is_listed = |mask: &u16| {
                    self.digests.contains(&Digest { tenant, mask: *mask, tokens: hash_masked(tokens, *mask) })
                };
                self.masks
                    .get(&tenant)
                    .is_some_and(|masks| masks.len() > MAX_MASKS || masks.iter().any(is_listed))
            }
            _ => true,
        }
    }
}

/// The subjects in the payload of an [`OMITTED`] delivery. Each has two bytes with the lengths of the prefix and the suffix that it
/// shares with the previous one, then its remainder and a line feed.
pub(crate) fn omitted_subjects(mut payload: &[u8]) -> impl Iterator<Item = String> {
    let mut subject = Vec::<u8>::new();
    std::iter::from_fn(move || {
        let prefix = usize::from(payload.try_get_u8().ok()?);
        let suffix_start = subject.len().checked_sub(payload.try_get_u8().ok()?.into())?;
        let end = payload.iter().position(|byte| *byte == b'\n')?;
        subject = [subject.get(..prefix)?, &payload[..end], &subject[suffix_start..]].concat();
        payload.advance(end + 1);
        Some(String::from_utf8_lossy(&subject).into_owned())
    })
}

fn shared_length(one: impl Iterator<Item = u8>, other: impl Iterator<Item = u8>) -> usize {
    one.zip(other).take(u8::MAX.into()).take_while(|(a, b)| a == b).count()
}

/// The deliveries that the relay has omitted since it last sent something. The next heartbeat sends them at the latest.
#[derive(Default)]
pub(super) struct Omissions {
    subjects: Vec<u8>,
    last: Option<Message>,
    since: Option<Instant>,
}

impl Omissions {
    /// The messages to send after a delivery.
    pub fn pass(&mut self, wanted: &DigestSet, message: Message) -> [Option<Message>; 2] {
        if message.status.is_some() || wanted.may_match(&message.subject) {
            return [self.take(), Some(message)];
        }
        let previous = self.last.as_ref().map_or("", |last| last.subject.as_str());
        let prefix = shared_length(previous.bytes(), message.subject.bytes());
        let rest = &message.subject.as_bytes()[prefix..];
        let suffix = shared_length(previous.bytes().rev(), rest.iter().copied().rev());
        self.subjects.put_slice(&[prefix as u8, suffix as u8]);
        self.subjects.put_slice(&rest[..rest.len() - suffix]);
        self.subjects.put_u8(b'\n');
        self.last = Some(message);
        let age = self.since.get_or_insert_with(Instant::now).elapsed();
        let is_due = age >= MAX_LIST_AGE || self.subjects.len() >= MAX_LIST_BYTES;
        [if is_due { self.take() } else { None }, None]
    }

    fn take(&mut self) -> Option<Message> {
        let Omissions { subjects, last, .. } = std::mem::take(self);
        Some(Message { subject: OMITTED.into(), payload: subjects.into(), headers: None, ..last? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_of_omitted_subjects_is_decoded_exactly() {
        let long = "x".repeat(600);
        let subjects = ["t1.cmd._", "t22.cmd._", "t22.cmd._", "t2._", &long, &long, "t.é", "t.è"]
            .map(|rest| format!("mast.part.1.msg.m.{rest}"));
        let mut omissions = Omissions::default();
        let mut lists = Vec::new();
        for subject in &subjects {
            let message = Message {
                subject: subject.as_str().into(),
                reply: None,
                payload: Bytes::new(),
                headers: None,
                status: None,
                description: None,
                length: 0,
            };
            lists.extend(omissions.pass(&DigestSet::default(), message).into_iter().flatten());
        }
        lists.extend(omissions.take());
        assert_eq!(Vec::from_iter(lists.iter().flat_map(|list| omitted_subjects(&list.payload))), subjects);
    }

    #[test]
    fn only_messages_without_a_matching_filter_are_omitted() {
        let filters = ["*.acme.dev.1.cmd._", "*.acme.dev.*.state._", "*.acme.all.>", "r.beta.>"];
        let mut set = DigestSet::default();
        set.insert_encoded(&encode(
            filters.map(|filter| Digest::of(&format!("mast.part.1.msg.{filter}"))).iter(),
        ));
        for (subject, is_wanted) in [
            ("msg.m.acme.dev.1.cmd._", true),
            ("msg.m.acme.dev.2.cmd._", false),
            ("msg.m.acme.dev.1.cmd.more._", false),
            ("msg.r.acme.dev.2.state._", true),
            ("msg.m.acme.all._", true),
            ("msg.r.beta.x._", true),
            ("msg.m.beta.dev.1.cmd._", false),
            ("pack.acme.x", true),
            ("pack.other.x", false),
            ("epoch", true),
            ("node.edge.fence", true),
        ] {
            assert_eq!(set.may_match(&format!("mast.part.7.{subject}")), is_wanted, "{subject}");
        }
    }
}
