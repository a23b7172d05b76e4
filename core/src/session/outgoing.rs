//! A message offered to a session, and the delivery options from its matching subscriptions.

use crate::message::{Message, QoS};
use crate::store::position::{Partition, Seq};
use crate::tenant::mount::MountedMessage;
use alloc::sync::Arc;
use smallvec::SmallVec;

/// A message being fanned out. It borrows its bytes, and allocates a shared copy only when a receiver has to
/// keep it.
#[derive(Debug)]
pub(crate) struct Outgoing<'a> {
    pub parts: MountedMessage<'a>,
    /// The message's place in the log; `None` if it is not logged.
    pub pos: Option<(Partition, Seq)>,
    /// It was committed but not logged, because no subscriber was known when it was accepted.
    pub passed: bool,
    /// The message that `parts` borrows from, if it is reference-counted already.
    original: Option<&'a Arc<Message>>,
    /// Otherwise a copy, once a receiver has needed one.
    copy: Option<Arc<Message>>,
}

impl<'a> Outgoing<'a> {
    pub fn borrowed(parts: MountedMessage<'a>) -> Outgoing<'a> {
        Outgoing { parts, pos: None, passed: false, original: None, copy: None }
    }

    #[inline]
    pub fn shared(message: &'a Arc<Message>, pos: Option<(Partition, Seq)>) -> Outgoing<'a> {
        Outgoing {
            parts: MountedMessage::of(message),
            pos,
            passed: false,
            original: Some(message),
            copy: None,
        }
    }

    /// The reference-counted message, if there is one yet.
    pub fn as_shared(&self) -> Option<&Arc<Message>> {
        self.original.or(self.copy.as_ref())
    }

    /// The reference-counted copy of the message, which the first call allocates.
    pub fn message(&mut self) -> Arc<Message> {
        if let Some(original) = self.original {
            return Arc::clone(original);
        }
        Arc::clone(self.copy.get_or_insert_with(|| self.parts.to_shared()))
    }
}

/// The delivery options for one subscriber, merged from its matching subscriptions.
#[derive(Clone, Debug)]
pub(crate) struct Grant {
    pub qos: QoS,
    pub retain: bool,
    pub sub_ids: SmallVec<u32, 1>,
}

impl Grant {
    /// Copies the Subscription Identifiers, with a fast path for the common case of none.
    #[inline]
    pub fn ids(&self) -> SmallVec<u32, 1> {
        if self.sub_ids.is_empty() { SmallVec::new() } else { self.sub_ids.clone() }
    }
}
