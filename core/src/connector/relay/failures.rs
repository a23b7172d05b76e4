//! Remembers the messages that a service's backend has failed to acknowledge, and decides which become dead letters.
//!
//! The record outlasts connections, because a message can end them. A failure counts against a message only if the backend has
//! shown that it works, and no other message explains the failure.

use crate::ids::TenantId;
use crate::time::Mono;
use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::cmp::Reverse;

/// A message is sent alone after it was in flight at the end of this many connections.
const MAX_INTERRUPTIONS: u8 = 2;
/// A message becomes a dead letter after this many failures that count against it.
const MAX_STRIKES: u8 = 3;
/// Above this many records, half are forgotten.
const MAX_RECORDS: usize = 8192;
/// Another node may have delivered the message, so its record expires.
const RECORD_MS: u64 = 24 * 3_600_000;
/// The most dead letters that are being stored at a time.
const MAX_STORING: usize = 16;

/// Identifies a stored message in all its deliveries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct MessageKey {
    /// The message's tenant.
    pub tenant: TenantId,
    pub(super) id: u128,
}

/// Why a message becomes a dead letter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    Skipped,
    StopsBackend,
}

impl Fault {
    pub const fn reason(self) -> &'static str {
        match self {
            Fault::Skipped => "the backend kept skipping it, and acknowledged later messages",
            Fault::StopsBackend => "the backend kept disconnecting or hanging when it got this message",
        }
    }
}

/// How long a trial holds back all other messages while the backend acknowledges nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Hold {
    #[default]
    Brief,
    /// Another connection has ended since the message first needed a trial, so it may take long to crash the backend.
    Long,
}

/// What the next delivery of a message that has failed does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Next {
    Send,
    /// With `pauses`, the backend first has to stay connected for a moment without a message.
    SendAlone {
        pauses: bool,
        hold: Hold,
    },
    /// It waits until the backend has acknowledged another message, and is then sent alone.
    AwaitEvidence,
    Reject(Fault),
    /// Its dead letter is stored.
    Acknowledge,
}

/// How a delivery has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Acknowledged,
    /// The connection ended, for which any message or none may be the cause.
    Interrupted,
    /// It was sent alone, and the connection ended. `was_working` if the backend had acknowledged a message on it before.
    FailedAlone {
        was_working: bool,
    },
    /// It timed out, and the backend has acknowledged a later message.
    Skipped {
        /// A later one of its own tenant, so the backend does not fail for the whole tenant.
        is_overtaken: bool,
        /// Otherwise it may only be waiting behind an earlier message of its tenant.
        is_oldest: bool,
    },
    /// It was not sent, and its wait for evidence is over.
    Waited,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    Retried,
    AwaitingEvidence,
    Rejected(Fault),
    Storing(Fault),
    Stored,
}

#[derive(Clone, Copy, Debug, Default)]
struct Record {
    stage: Stage,
    interruptions: u8,
    /// The connections that it has ended for a working backend.
    stops: u8,
    skips: u8,
    was_overtaken: bool,
    failed_at: Mono,
}

impl Record {
    fn add(&mut self, outcome: Outcome) {
        match outcome {
            Outcome::Acknowledged => {}
            Outcome::Interrupted => self.interruptions = self.interruptions.saturating_add(1),
            Outcome::FailedAlone { was_working: false } => {
                self.interruptions = self.interruptions.max(MAX_INTERRUPTIONS);
                self.stage = Stage::AwaitingEvidence;
            }
            Outcome::FailedAlone { was_working: true } => {
                self.stops += 1;
                let is_guilty = self.stops >= MAX_STRIKES;
                self.stage = if is_guilty { Stage::Rejected(Fault::StopsBackend) } else { Stage::Retried };
            }
            Outcome::Skipped { is_overtaken, is_oldest } => {
                // It does not stop the backend, so it need not be sent alone.
                self.interruptions = 0;
                self.was_overtaken |= is_overtaken;
                self.skips = self.skips.saturating_add(self.was_overtaken.into());
                let is_guilty = is_oldest && self.skips >= MAX_STRIKES;
                self.stage = if is_guilty { Stage::Rejected(Fault::Skipped) } else { Stage::Retried };
            }
            Outcome::Waited => self.stage = Stage::Retried,
        }
    }
}

/// Keeps half of [`MAX_RECORDS`]. The tenants with the most records lose their oldest, so that none can displace a smaller one's.
fn evict(records: &mut BTreeMap<MessageKey, Record>) {
    let mut by_tenant = Vec::from_iter(records.iter().map(|(key, record)| (Reverse(record.failed_at), *key)));
    by_tenant.sort_unstable_by_key(|(age, key)| (key.tenant, *age, key.id));
    let tenants = by_tenant.chunk_by(|(_, one), (_, other)| one.tenant == other.tenant);
    let mut by_rank = Vec::from_iter(tenants.flat_map(|own| own.iter().enumerate()));
    by_rank.sort_unstable();
    for (_, (_, key)) in by_rank.into_iter().skip(MAX_RECORDS / 2) {
        records.remove(key);
    }
}

/// The failed messages of one service on one node. A clone is a cheap snapshot.
#[derive(Clone, Debug, Default)]
pub struct Failures {
    records: Arc<BTreeMap<MessageKey, Record>>,
}

impl Failures {
    /// `None` if the message has not failed.
    pub(super) fn next(&self, key: MessageKey) -> Option<Next> {
        let record = self.records.get(&key)?;
        Some(match record.stage {
            Stage::Retried if record.interruptions < MAX_INTERRUPTIONS => Next::Send,
            Stage::Retried => Next::SendAlone {
                pauses: record.stops > 0,
                hold: if record.interruptions > MAX_INTERRUPTIONS { Hold::Long } else { Hold::Brief },
            },
            Stage::AwaitingEvidence => Next::AwaitEvidence,
            Stage::Rejected(fault) | Stage::Storing(fault) => Next::Reject(fault),
            Stage::Stored => Next::Acknowledge,
        })
    }

    /// Whether a message of this tenant has failed, and is not finished yet.
    pub(super) fn concern(&self, tenant: TenantId) -> bool {
        let mut own = self.records.range(MessageKey { tenant, id: 0 }..=MessageKey { tenant, id: u128::MAX });
        own.any(|(_, record)| record.stage != Stage::Stored)
    }

    pub(super) fn record(&mut self, now: Mono, outcomes: Vec<(MessageKey, Outcome)>) {
        let records = Arc::make_mut(&mut self.records);
        for (key, outcome) in outcomes {
            if outcome == Outcome::Acknowledged {
                records.remove(&key);
                continue;
            }
            let record = records.entry(key).or_default();
            record.failed_at = now;
            if matches!(record.stage, Stage::Retried | Stage::AwaitingEvidence) {
                record.add(outcome);
            }
        }
        records.retain(|_, record| now < record.failed_at.after_millis(RECORD_MS));
        if records.len() > MAX_RECORDS {
            evict(records);
        }
    }

    /// Whether the caller should store this message's dead letter now. If so, it must call [`Failures::finish_storing`].
    pub fn start_storing(&mut self, key: MessageKey) -> bool {
        let storing = self.records.values().filter(|record| matches!(record.stage, Stage::Storing(_)));
        if storing.count() < MAX_STORING
            && let Some(record) = Arc::make_mut(&mut self.records).get_mut(&key)
            && let Stage::Rejected(fault) = record.stage
        {
            record.stage = Stage::Storing(fault);
            return true;
        }
        false
    }

    /// Reports whether the dead letter is stored. If not, its message stays in the backlog.
    pub fn finish_storing(&mut self, key: MessageKey, is_stored: bool) {
        if let Some(record) = Arc::make_mut(&mut self.records).get_mut(&key)
            && let Stage::Storing(fault) = record.stage
        {
            record.stage = if is_stored { Stage::Stored } else { Stage::Rejected(fault) };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tenants_failures_evict_only_its_own_oldest_records() {
        let quiet = MessageKey { tenant: TenantId(1), id: 0 };
        let noisy = |id: usize| MessageKey { tenant: TenantId(0), id: id as u128 };
        let mut failures = Failures::default();
        failures.record(Mono(1), Vec::from([quiet, noisy(0)].map(|key| (key, Outcome::Interrupted))));
        failures
            .record(Mono(2), Vec::from_iter((1..MAX_RECORDS).map(|id| (noisy(id), Outcome::Interrupted))));
        assert_eq!(failures.records.len(), MAX_RECORDS / 2);
        assert_eq!(failures.next(quiet), Some(Next::Send));
        assert_eq!(failures.next(noisy(0)), None);
    }
}
