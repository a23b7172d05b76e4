//! The large payloads that both ends of a tunnel hold. A *blob* crosses once, and messages in either direction can then refer
//! to it. So a retry does not send a payload again, and an edge does not download what it has just uploaded.
//!
//! The end that sent a blob decides when it goes: it sends `Forget`, and drops its copy when the other end responds with
//! `Released`, after the last message that refers to it.

use super::operation::Operation;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// A payload of at least this size crosses as a blob.
pub(crate) const BLOB_BYTES: usize = 32 << 10;
/// The most bytes that a payload may have before the blob that it ends with, such as an outbox entry's topic.
const MAX_PREFIX_BYTES: usize = 128 << 10;
/// Marks a reference to a blob that its receiver had sent.
const RETURNED: u64 = 1 << 63;
/// Limits on the blobs that are kept although nothing refers to them.
const UNUSED_TIME: Duration = Duration::from_secs(30);
const UNUSED_BYTES: usize = 16 << 20;
const UNUSED_COUNT: usize = 128;
/// The other end may store no more than this here.
const MAX_RECEIVED_BYTES: usize = 512 << 20;

/// A payload that both ends keep at least until this is dropped.
#[derive(Debug)]
pub(crate) struct Blob {
    reference: u64,
    body: Bytes,
    sent: watch::Receiver<bool>,
}

impl Blob {
    /// The number by which a message from this end refers to it.
    pub(super) const fn reference(&self) -> u64 {
        self.reference
    }

    pub(super) const fn len(&self) -> usize {
        self.body.len()
    }

    /// Becomes true when the other end has it, or will have before any later message.
    pub(super) fn sent(&self) -> watch::Receiver<bool> {
        self.sent.clone()
    }

    fn ends(&self, payload: &[u8]) -> bool {
        payload.len() <= self.len() + MAX_PREFIX_BYTES && payload.ends_with(&self.body)
    }
}

#[derive(Debug, Default)]
pub(super) struct Blobs {
    /// Sent by this end, each with the time of its last use, oldest first.
    own: Vec<(Instant, Arc<Blob>)>,
    last_number: u64,
    /// Own blobs that the other end has not released yet.
    forgotten: BTreeMap<u64, Bytes>,
    received: BTreeMap<u64, Arc<Blob>>,
    received_bytes: usize,
    /// Received blobs that their sender wants to drop, but that queued messages may refer to.
    releasing: Vec<Arc<Blob>>,
}

impl Blobs {
    /// The blob that `payload` ends with. If there is none, `send` has to queue the operation that creates it.
    pub fn of(
        &mut self,
        payload: &Bytes,
        send: impl FnOnce(Operation) -> watch::Receiver<bool>,
    ) -> Arc<Blob> {
        if let Some(blob) = self.received.values().rfind(|blob| blob.ends(payload)) {
            return Arc::clone(blob);
        }
        let known = self.own.iter().rposition(|(_, blob)| blob.ends(payload));
        let blob = known.map(|at| self.own.remove(at).1).unwrap_or_else(|| {
            self.last_number += 1;
            let sent = send(Operation::Keep(self.last_number, payload.clone()));
            Arc::new(Blob { reference: self.last_number, body: payload.clone(), sent })
        });
        self.own.push((Instant::now(), Arc::clone(&blob)));
        blob
    }

    /// The blob that a message from the other end refers to.
    pub fn resolve(&self, reference: u64) -> Option<&Bytes> {
        if reference & RETURNED == 0 {
            return self.received.get(&reference).map(|blob| &blob.body);
        }
        let number = reference & !RETURNED;
        let own = self.own.iter().rfind(|(_, blob)| blob.reference == number);
        own.map(|(_, blob)| &blob.body).or_else(|| self.forgotten.get(&number))
    }

    /// Stores a blob of the other end. Returns `None` if it has sent too much.
    pub fn keep(&mut self, number: u64, body: Bytes) -> Option<()> {
        self.received_bytes += body.len();
        let blob = Blob { reference: number | RETURNED, body, sent: watch::channel(true).1 };
        self.received.insert(number, Arc::new(blob));
        (self.received_bytes <= MAX_RECEIVED_BYTES).then_some(())
    }

    /// Returns `None` if the blob is unknown.
    pub fn forget(&mut self, number: u64) -> Option<()> {
        let blob = self.received.remove(&number)?;
        self.received_bytes -= blob.len();
        self.releasing.push(blob);
        Some(())
    }

    pub fn released(&mut self, number: u64) {
        self.forgotten.remove(&number);
    }

    /// Drops the blobs that are no longer needed, and returns the operations that tell the other end.
    pub fn sweep(&mut self, now: Instant) -> Vec<Operation> {
        let released = self.releasing.extract_if(.., |blob| Arc::strong_count(blob) == 1);
        let mut operations =
            Vec::from_iter(released.map(|blob| Operation::Released(blob.reference & !RETURNED)));
        let mut count = 0;
        let mut bytes = 0;
        for at in (0..self.own.len()).rev() {
            let (used, blob) = &mut self.own[at];
            if Arc::strong_count(blob) > 1 || !*blob.sent.borrow() {
                *used = now;
                continue;
            }
            count += 1;
            bytes += blob.len();
            if count > UNUSED_COUNT || bytes > UNUSED_BYTES || now - *used > UNUSED_TIME {
                let (_, blob) = self.own.remove(at);
                self.forgotten.insert(blob.reference, blob.body.clone());
                operations.push(Operation::Forget(blob.reference));
            }
        }
        operations
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::assert_matches;

    #[test]
    fn a_reference_to_a_returned_blob_stays_valid_while_its_sender_forgets_it() {
        let (mut edge, mut relay, payload) =
            (Blobs::default(), Blobs::default(), Bytes::from(vec![7; BLOB_BYTES]));
        drop(edge.of(&payload, |_| watch::channel(true).1));
        relay.keep(1, payload.clone()).unwrap();
        let returned = relay.of(&[b"prefix", &payload[..]].concat().into(), |_| panic!("it was sent again"));

        let later = Instant::now() + 2 * UNUSED_TIME;
        assert_matches!(edge.sweep(later)[..], [Operation::Forget(1)]);
        relay.forget(1).unwrap();
        assert!(relay.sweep(later).is_empty());
        assert_eq!(edge.resolve(returned.reference()), Some(&payload));

        let reference = returned.reference();
        drop(returned);
        assert_matches!(relay.sweep(later)[..], [Operation::Released(1)]);
        edge.released(1);
        assert_eq!(edge.resolve(reference), None);
    }
}
