//! A commit that ends or resumes a session can also publish its will and presence message. A tenant without room for those
//! must still be able to end sessions and to connect, because that is how it makes room.

use crate::message::Message;
use crate::store::key::{Key, Space};
use crate::store::port::{CommitResult, Expect, Refusal, Write};
use alloc::sync::Arc;
use alloc::vec::Vec;

/// What is needed to repeat such a commit without its messages. It is empty if the commit has none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Fallback {
    /// Each message, and whether it still has to reach subscribers.
    messages: Vec<(Arc<Message>, bool)>,
    deletes: Vec<(Key, Expect)>,
}

crate::field::fields! { Fallback { messages, deletes } }

impl Fallback {
    pub fn of(writes: &[Write]) -> Fallback {
        let mut fallback = Fallback::default();
        if !writes.iter().any(|write| matches!(write, Write::Append(_))) {
            return fallback;
        }
        for write in writes {
            match write {
                Write::Append(append) => {
                    fallback.messages.push((Arc::clone(&append.message), append.spill.is_none()))
                }
                Write::Delete { key, expect } => fallback.deletes.push((key.clone(), *expect)),
                Write::Put { .. } | Write::Check { .. } => debug_assert!(false, "a fallback can only delete"),
            }
        }
        fallback
    }

    /// Whether the commit may have failed only because of its messages.
    pub fn applies_to(&self, result: &CommitResult) -> bool {
        !self.messages.is_empty()
            && matches!(result, CommitResult::Refused(Refusal::Full | Refusal::TooLarge))
    }

    pub fn messages(&self) -> &[(Arc<Message>, bool)] {
        &self.messages
    }

    /// The client whose session record the commit deletes.
    pub fn client_id(&self) -> Option<&str> {
        let mut keys = self.deletes.iter().filter_map(|(key, _)| key.split());
        core::str::from_utf8(keys.find(|(space, ..)| *space == Space::Session)?.2).ok()
    }

    pub fn into_writes(self) -> Vec<Write> {
        self.deletes.into_iter().map(|(key, expect)| Write::Delete { key, expect }).collect()
    }
}
