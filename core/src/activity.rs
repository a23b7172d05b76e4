//! What clients do, for the operator's pages.
//!
//! It has no influence on a shard's output, so recordings and snapshots omit it. A client's counts are exact. Topics are
//! sampled, so that a busy publisher costs almost nothing: a sample stands for the messages since the previous one.

use crate::codec::Version;
use crate::conn::disconnected::Disconnected;
use crate::ids::TenantId;
use crate::rng::Rng;
pub use crate::sys::traffic::Counts;
use crate::tenant::limits::Row;
use crate::time::Wall;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use core::net::IpAddr;

/// The most entries that wait for the driver.
const MAX_PENDING: usize = 16_384;
/// Longer client IDs and topics are cut.
const MAX_NAME_BYTES: usize = 256;
/// Per period, about this many of a tenant's samples are taken before they become rarer.
const TENANT_SAMPLES: u64 = 4096;

/// The part of a client ID or topic under which it is recorded.
#[must_use]
pub fn short_name(name: &str) -> &str {
    &name[..name.floor_char_boundary(MAX_NAME_BYTES)]
}

/// Whether `text` contains `search`, ignoring ASCII case.
#[must_use]
pub fn contains(text: &str, search: &str) -> bool {
    search.is_empty()
        || text.as_bytes().windows(search.len()).any(|part| part.eq_ignore_ascii_case(search.as_bytes()))
}

/// Something that happened to a client or topic.
#[derive(Clone, Debug)]
#[allow(missing_docs, reason = "the names say it")]
pub struct Activity {
    pub tenant: TenantId,
    /// The topic for [`Kind::Published`], and otherwise the client ID.
    pub name: Box<str>,
    pub at: Wall,
    pub kind: Kind,
}

/// The kinds of [`Activity`].
#[derive(Clone, Debug)]
#[allow(missing_docs, reason = "the names say it")]
pub enum Kind {
    Connected {
        user: Option<Box<str>>,
        address: Option<IpAddr>,
        version: Version,
        is_resumed: bool,
    },
    Disconnected(Disconnected),
    /// Since the client's previous entry of this kind.
    Traffic(Counts),
    /// An estimate, with the bytes of the payloads.
    Published {
        messages: u64,
        bytes: u64,
    },
}

/// A sample of one client's messages.
#[derive(Clone, Debug)]
pub struct Publication {
    /// The publisher's tenant.
    pub tenant: TenantId,
    /// The publisher's client ID.
    pub client: Box<str>,
    /// The message's topic.
    pub topic: Box<str>,
    /// The messages that the sample stands for, and the bytes of their payloads.
    pub messages: u64,
    /// See `messages`.
    pub bytes: u64,
    /// When the sample was taken.
    pub at: Wall,
}

/// What clients have published since the driver last took this.
#[derive(Debug, Default)]
pub struct Publications {
    /// The sampled messages.
    pub samples: Vec<Publication>,
    /// The messages that certainly had neither a connected subscriber nor a queue, and were not retained.
    pub unrouted: Vec<(TenantId, u64)>,
}

/// Tells apart the refusals of a CONNECT that share a reason code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RefusalCause {
    /// A limit of the tenant is reached.
    Limit(Row),
    /// The client may not publish its will.
    WillDenied,
}

/// Collects a shard's activity until the driver takes it.
#[derive(Debug)]
pub struct Recorder {
    is_enabled: bool,
    pending: Vec<Activity>,
    publications: Publications,
    /// The samples that each tenant has offered in this period.
    offered: BTreeMap<TenantId, u64>,
    rng: Rng,
    /// Why a CONNECT is about to be refused, and the causes of the refusals that the driver has yet to log.
    cause: Option<RefusalCause>,
    refusals: VecDeque<Option<RefusalCause>>,
}

impl Default for Recorder {
    fn default() -> Recorder {
        Recorder {
            is_enabled: false,
            pending: Vec::new(),
            publications: Publications::default(),
            offered: BTreeMap::new(),
            rng: Rng::new(1),
            cause: None,
            refusals: VecDeque::new(),
        }
    }
}

impl Recorder {
    /// Starts to collect.
    pub const fn enable(&mut self) {
        self.is_enabled = true;
    }

    /// The number of entries that wait.
    #[must_use]
    pub const fn pending(&self) -> usize {
        self.pending.len() + self.publications.samples.len() + self.publications.unrouted.len()
    }

    /// Removes the entries that wait. Those of one client or topic are in order.
    pub fn take(&mut self) -> Vec<Activity> {
        for Publication { tenant, topic, messages, bytes, at, .. } in self.take_publications().samples {
            self.pending.push(Activity {
                tenant,
                name: topic,
                at,
                kind: Kind::Published { messages, bytes },
            });
        }
        core::mem::take(&mut self.pending)
    }

    /// Removes the samples with their publishers. [`Recorder::take`] would return them without.
    pub fn take_publications(&mut self) -> Publications {
        core::mem::take(&mut self.publications)
    }

    pub(crate) fn count_unrouted(&mut self, tenant: TenantId) {
        let has_room = self.is_enabled && self.publications.unrouted.len() < MAX_PENDING;
        match self.publications.unrouted.last_mut() {
            Some((last, count)) if *last == tenant => *count += 1,
            Some(_) | None if has_room => self.publications.unrouted.push((tenant, 1)),
            Some(_) | None => {}
        }
    }

    /// The cause of the next logged refusal, if one was noted.
    pub fn take_refusal(&mut self) -> Option<RefusalCause> {
        self.refusals.pop_front().flatten()
    }

    pub(crate) const fn note_limit(&mut self, row: Row) {
        self.cause = Some(RefusalCause::Limit(row));
    }

    pub(crate) const fn note_denied_will(&mut self) {
        self.cause = Some(RefusalCause::WillDenied);
    }

    pub(crate) fn refuse(&mut self) {
        let cause = self.cause.take();
        if self.is_enabled && self.refusals.len() < MAX_PENDING {
            self.refusals.push_back(cause);
        }
    }

    pub(crate) fn record(&mut self, tenant: TenantId, name: &str, at: Wall, kind: impl FnOnce() -> Kind) {
        if self.is_enabled && self.pending.len() < MAX_PENDING {
            self.pending.push(Activity { tenant, name: short_name(name).into(), at, kind: kind() });
        }
    }

    pub(crate) fn begin_period(&mut self) {
        self.offered.clear();
    }

    /// Records a message that stands for `count`. Returns a random number for the distance to its publisher's next sample.
    #[cold]
    pub(crate) fn sample(
        &mut self,
        tenant: TenantId,
        client: &str,
        topic: &str,
        count: u64,
        size: usize,
        at: Wall,
    ) -> u64 {
        if !self.is_enabled {
            return u64::MAX;
        }
        let offered = self.offered.entry(tenant).or_default();
        *offered += 1;
        let one_in = offered.div_ceil(TENANT_SAMPLES);
        if self.rng.next_u64().is_multiple_of(one_in) && self.pending() < MAX_PENDING {
            let messages = count * one_in;
            self.publications.samples.push(Publication {
                tenant,
                client: short_name(client).into(),
                topic: short_name(topic).into(),
                messages,
                bytes: messages * size as u64,
                at,
            });
        }
        self.rng.next_u64()
    }
}
