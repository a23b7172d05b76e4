//! What is offered to a session: a message, and how its matching subscriptions grant it.

use crate::message::{Message, MessageParts, QoS};
use crate::store::position::{Partition, Seq};
use alloc::sync::Arc;
use smallvec::SmallVec;

/// A message on its way to subscribers. Built over borrowed bytes; shared memory is allocated only once
/// somebody has to keep it.
#[derive(Debug)]
pub(crate) struct Outgoing<'a> {
    pub parts: MessageParts<'a>,
    pub pos: Option<(Partition, Seq)>,
    /// It went through the store without being logged: when it was accepted, nobody was known to want it.
    pub passed: bool,
    pub shared: Option<Arc<Message>>,
}

impl<'a> Outgoing<'a> {
    pub fn borrowed(parts: MessageParts<'a>) -> Outgoing<'a> {
        Outgoing { parts, pos: None, passed: false, shared: None }
    }

    pub fn shared(message: &'a Arc<Message>, pos: Option<(Partition, Seq)>) -> Outgoing<'a> {
        Outgoing { parts: message.parts(), pos, passed: false, shared: Some(Arc::clone(message)) }
    }

    pub fn message(&mut self) -> Arc<Message> {
        let parts = self.parts;
        Arc::clone(self.shared.get_or_insert_with(|| Message::new(&parts)))
    }
}

/// How one subscriber gets a message: the outcome of its matching subscriptions.
#[derive(Clone, Debug)]
pub(crate) struct Grant {
    pub qos: QoS,
    pub retain: bool,
    pub sub_ids: SmallVec<[u32; 1]>,
}

impl Grant {
    /// The identifiers, for keeping; most subscriptions have none.
    #[inline]
    pub fn ids(&self) -> SmallVec<[u32; 1]> {
        if self.sub_ids.is_empty() { SmallVec::new() } else { self.sub_ids.clone() }
    }
}
