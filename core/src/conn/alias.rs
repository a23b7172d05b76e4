//! The topic aliases of one connection, in both directions. They end with the connection [MQTT-3.3.2-7].

use crate::sparse::{Empty, Sparse};
use alloc::boxed::Box;
use alloc::vec::Vec;
use hashbrown::HashMap;

/// Aliases that the client set.
#[derive(Debug, Default)]
pub(crate) struct AliasesIn {
    max: u16,
    topics: Sparse<Vec<Option<Box<str>>>>,
}

crate::field::fields! { AliasesIn { max, topics } }

/// Why an alias was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AliasError {
    /// 0 or above the announced maximum [MQTT-3.3.2-8], [MQTT-3.3.2-9].
    Range,
    /// Used before it was set.
    Unknown,
}

impl AliasesIn {
    /// The announced maximum.
    pub fn max(&self) -> u16 {
        self.max
    }

    pub fn new(max: u16) -> AliasesIn {
        AliasesIn { max, topics: Sparse::default() }
    }

    /// Sets `alias` to `topic`.
    pub fn set(&mut self, alias: u16, topic: &str) -> Result<(), AliasError> {
        if alias == 0 || alias > self.max {
            return Err(AliasError::Range);
        }
        let slot = alias as usize - 1;
        if self.topics.len() <= slot {
            self.topics.resize(slot + 1, None);
        }
        if self.topics[slot].as_deref() != Some(topic) {
            self.topics[slot] = Some(Box::from(topic));
        }
        Ok(())
    }

    /// The memory of the table, with `overhead` bytes for each alias in use.
    pub fn heap_bytes(&self, overhead: usize) -> usize {
        self.topics.iter().flatten().map(|topic| topic.len() + overhead).sum()
    }

    /// The topic that `alias` maps to.
    pub fn get(&self, alias: u16) -> Result<&str, AliasError> {
        if alias == 0 || alias > self.max {
            return Err(AliasError::Range);
        }
        self.topics.get(alias as usize - 1).and_then(|t| t.as_deref()).ok_or(AliasError::Unknown)
    }

    /// The size of the parts that are allocated on first use, without their contents.
    pub(crate) fn boxed_bytes(&self) -> usize {
        self.topics.boxed_bytes()
    }
}

/// Aliases that the broker assigns. The first topics sent each get one, until none are left.
#[derive(Debug, Default)]
pub(crate) struct AliasesOut {
    max: u16,
    topics: HashMap<Box<str>, u16, foldhash::fast::FixedState>,
}

crate::field::fields! { AliasesOut { max, topics } }

/// How a topic is encoded in an outbound PUBLISH.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AliasOut {
    /// The topic without an alias.
    None,
    /// The topic and a new alias.
    New(u16),
    /// The alias instead of the topic.
    Known(u16),
}

impl Empty for AliasesOut {
    const EMPTY: &'static Self =
        &AliasesOut { max: 0, topics: HashMap::with_hasher(foldhash::fast::FixedState::with_seed(0)) };
}

impl AliasesOut {
    /// At most `max` aliases [MQTT-3.1.2-26], [MQTT-3.1.2-27]; `seed` keys the hash.
    pub fn new(max: u16, seed: u64) -> AliasesOut {
        AliasesOut { max, topics: HashMap::with_hasher(foldhash::fast::FixedState::with_seed(seed)) }
    }

    #[inline]
    pub fn lookup(&self, topic: &str) -> AliasOut {
        if self.max == 0 {
            return AliasOut::None;
        }
        match self.topics.get(topic) {
            Some(alias) => AliasOut::Known(*alias),
            None if self.topics.len() < self.max as usize => AliasOut::New(self.topics.len() as u16 + 1),
            None => AliasOut::None,
        }
    }

    /// Whether the client accepts no aliases.
    pub const fn is_off(&self) -> bool {
        self.max == 0
    }

    /// Records that a new alias was sent to the client.
    pub fn sent(&mut self, topic: &str, alias: u16) {
        self.topics.insert(Box::from(topic), alias);
    }
}
