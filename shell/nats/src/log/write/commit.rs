//! Splits a commit between the state bucket and the log.
//!
//! A commit with only keys goes to a lane, and one with only a message goes to its partition's writer. JetStream cannot
//! write to two streams atomically, so a commit with both stores the message with the keys, as an outbox entry, and the
//! writer forwards it from there. Several messages in one commit each get an entry.

use super::admission::Charge;
use super::transit::Slot;
use super::writer::Item;
use crate::link::blobs::Blob;
use crate::log::Log;
use crate::log::format::{pack, tenants};
use crate::shared::{CommitOrigin, Request};
use mast_base::model::records::tenant_of;
use mast_base::sync::lock;
use mast_core::ids::ShardIx;
use mast_core::store::port::{Append, CommitResult, Refusal, Write};
use mast_core::store::position::Partition;
use mast_store::Event;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::oneshot;

/// The recipient of a message's commit result.
pub(in crate::log) enum Reply {
    Shard(CommitOrigin),
    /// A shard whose commit has several messages. Each has the result of the keys, and the last to finish delivers it.
    Joint(Arc<CommitOrigin>),
    /// A task that needs no result, such as one that forwards another commit's outbox entry.
    Helper(oneshot::Sender<()>),
}

pub(in crate::log) type Completion = (Reply, CommitResult);

/// What a message holds from its admission until it is stored or has failed.
#[derive(Default)]
pub(in crate::log) struct Admitted {
    _charge: Option<Charge>,
    _slot: Option<Slot>,
    /// Its payload, if the relay has that already.
    _blob: Option<Arc<Blob>>,
}

impl Admitted {
    pub const fn new(charge: Option<Charge>, slot: Slot, blob: Option<Arc<Blob>>) -> Admitted {
        Admitted { _charge: charge, _slot: Some(slot), _blob: blob }
    }
}

/// The messages of a commit.
pub(super) fn appends(writes: &[Write]) -> impl Iterator<Item = &Append> {
    writes.iter().filter_map(|write| match write {
        Write::Append(append) => Some(append),
        _ => None,
    })
}

impl Log {
    /// Checks that a commit's messages can be stored.
    pub(in crate::log) fn check_message(&self, writes: &[Write]) -> Result<(), Refusal> {
        let Some(first) = appends(writes).next() else { return Ok(()) };
        let tenant = first.message.tenant;
        // Refuse the messages of several tenants, and those of a deleted one.
        if appends(writes).any(|append| append.message.tenant != tenant)
            || lock(&self.state.deletions).contains(tenant)
        {
            return Err(Refusal::Unavailable);
        }
        let token = self.token(tenant).map_err(|_| Refusal::Unavailable)?;
        if appends(writes).all(|append| self.fits(&token, append)) { Ok(()) } else { Err(Refusal::TooLarge) }
    }

    /// Queues a commit that the [intake](super::intake) has released. If it has both keys and a message, the message goes
    /// through the [outbox](super::outbox).
    pub(in crate::log) fn accept(
        &self,
        asker: CommitOrigin,
        mut writes: Vec<Write>,
        admitted: Admitted,
    ) -> Result<(), Refusal> {
        let Some(append) = appends(&writes).next().cloned() else {
            // Deleting a tenant's record also gives its name a new token, in the same commit.
            let deleted = writes.iter().find_map(|write| match write {
                Write::Delete { key, .. } => tenant_of(key),
                _ => None,
            });
            writes.splice(
                ..0,
                deleted
                    .map(|name| tenants::new_generation(&name, self.writes.state.connection().unique_id())),
            );
            return self.state.push(Request { asker, writes });
        };
        let token = self.token(append.message.tenant).map_err(|_| Refusal::Unavailable)?;
        self.state.reserve(asker.bytes)?;
        if appends(&writes).nth(1).is_some() {
            return self.accept_several(&token, Request { asker, writes }, admitted);
        }
        // Without key writes, nothing is committed until the message is in the log.
        let only_checks = writes.len() > 1
            && writes.iter().all(|write| matches!(write, Write::Append(_) | Write::Check { .. }));
        // Forwarding its outbox entry must then not overtake an unstored message of the same publisher and topic.
        let dependent = only_checks && self.commits.outbox.has_unstored(&append.message);
        let _unstored = (dependent || !only_checks).then(|| self.commits.outbox.track(&append.message));
        let mut item = Item {
            token,
            append,
            reply: Reply::Shard(asker),
            entry: None,
            condition: None,
            _unstored,
            _admitted: admitted,
        };
        if writes.len() > 1 {
            item.entry = self
                .stage(&item.token, dependent, Request { asker, writes })
                .inspect_err(|_| self.state.release(asker.bytes))?
                .pop();
        }
        self.commits.writers.push(item);
        Ok(())
    }

    /// Commits several messages at once as outbox entries. Each partition gets its messages in their order.
    fn accept_several(&self, token: &Arc<str>, request: Request, admitted: Admitted) -> Result<(), Refusal> {
        let asker = request.asker;
        let messages = Vec::from_iter(appends(&request.writes).cloned());
        let entries = self.stage(token, false, request).inspect_err(|_| self.state.release(asker.bytes))?;
        // Only the items may hold the reply once a writer can finish them.
        let replies = Vec::from_iter(std::iter::repeat_n(Arc::new(asker), entries.len()));
        let mut admitted = Some(admitted);
        let count = entries.len();
        for (index, ((append, entry), reply)) in messages.into_iter().zip(entries).zip(replies).enumerate() {
            let _unstored = Some(self.commits.outbox.track(&append.message));
            self.commits.writers.push(Item {
                token: Arc::clone(token),
                append,
                reply: Reply::Joint(reply),
                entry: Some(entry),
                condition: None,
                _unstored,
                _admitted: admitted.take_if(|_| index + 1 == count).unwrap_or_default(),
            });
        }
        Ok(())
    }

    /// Whether a message can be stored in every form that it may take.
    pub(in crate::log) fn fits(&self, token: &str, Append { message, retain, spill, .. }: &Append) -> bool {
        let names = self.names();
        let topic = message.topic();
        let max_subject = self.state.options.max_subject;
        // Escaping at most triples a topic, so the subjects of a short topic need not be built to know that they fit.
        let short = 3 * topic.len() + self.state.options.root.len() + 128 < max_subject;
        let named = short
            || names.messages(Partition::LAST, None, token, topic).is_some()
                && (!retain || names.retained(token, topic).is_some());
        // Properties in a header grow by a third (base64). Each session ID takes 16 hex digits and a comma, and 1024
        // bytes are allowed for the other headers.
        let headers = message.stored_props().len().min(crate::wire::HEADER_PROPS_MAX) / 3
            + 1024
            + 17 * spill.as_ref().map_or(0, |readers| readers.len());
        named && message.stored_size() + headers + pack::OVERHEAD <= self.state.api.connection().max_payload()
    }

    /// Delivers commit results, and frees the queue space that the commits held.
    pub(in crate::log) fn complete(&self, completions: impl IntoIterator<Item = Completion>) {
        let mut events: BTreeMap<ShardIx, Vec<Event>> = BTreeMap::new();
        for (reply, result) in completions {
            let origin = match reply {
                Reply::Shard(origin) => Some(origin),
                Reply::Joint(origin) => Arc::into_inner(origin),
                Reply::Helper(sender) => {
                    sender.send(()).unwrap_or_default();
                    None
                }
            };
            if let Some(CommitOrigin { shard, op, bytes, .. }) = origin {
                self.state.release(bytes);
                events.entry(shard).or_default().push(Event::CommitDone { op, result });
            }
        }
        events.into_iter().for_each(|(shard, events)| self.state.deliver(shard, events));
    }
}
