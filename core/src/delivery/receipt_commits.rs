//! Stores [receipts](crate::receipt).
//!
//! An acknowledged command stays in its session's window until its receipt is stored. After a crash, the client therefore
//! receives and acknowledges it again, and no other state is needed. The window also bounds these receipts.
//!
//! All other receipts share a *reserve* of [`MAX_UNHELD`] places in memory. A receipt that a full store refuses moves there
//! from the window, and waits for room. Those of expired and dropped commands get one attempt.

use crate::context::Context;
use crate::delivery::qos;
use crate::erasure::{Erasure, erase};
use crate::ids::TenantId;
use crate::message::QoS;
use crate::pending::ops::Op;
use crate::pending::timer::Timer;
use crate::pending::turns::TenantTurns;
use crate::persistence::Persistence;
use crate::receipt::{PREFIX, Receipt, Status};
use crate::store::port::{Append, CommitResult, Refusal, Write};
use crate::store::position::EMBEDDED;
use crate::sys::Drop;
use crate::sys::drops::{Lost, Party, Role};
use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;

/// The most receipts of a shard that no window holds. A tenant may use as many as it leaves free.
const MAX_UNHELD: u32 = 32_768;
const RETRY_MS: u64 = 1000;
/// The commits that are repeated at a time. A store can stay full for days, so they are few, and each success starts another.
const MAX_RETRIES: usize = 256;

/// A shard's receipts on their way to the store.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Receipts {
    /// Each tenant's part of `unheld_total`.
    unheld: BTreeMap<TenantId, u32>,
    unheld_total: u32,
    retries: TenantTurns<Receipt>,
    /// The number stored so far, by [`Status`].
    stored: [u64; Status::ALL.len()],
}

crate::field::fields! { Receipts { unheld, unheld_total, retries, stored } }

impl Receipts {
    fn reserve(&mut self, tenant: TenantId) -> bool {
        if self.unheld.get(&tenant).copied().unwrap_or(0) >= MAX_UNHELD - self.unheld_total {
            return false;
        }
        *self.unheld.entry(tenant).or_default() += 1;
        self.unheld_total += 1;
        true
    }

    fn release(&mut self, tenant: TenantId) {
        self.unheld_total -= 1;
        match self.unheld.get_mut(&tenant) {
            Some(count) if *count > 1 => *count -= 1,
            _ => _ = self.unheld.remove(&tenant),
        }
    }

    /// The number of stored receipts, by status.
    pub fn counts(&self) -> Vec<(&'static str, u64)> {
        Status::ALL.into_iter().map(Status::as_str).zip(self.stored).collect()
    }

    pub fn store(&mut self, cx: &mut Context, receipt: Receipt) {
        if receipt.packet_id.is_none() && !self.reserve(receipt.message.tenant) {
            return count_lost(cx, &receipt);
        }
        commit(cx, receipt);
    }

    /// Handles the result of [`Op::Receipt`].
    pub fn commit_done(
        &mut self,
        cx: &mut Context,
        persistence: &mut Persistence,
        receipt: Receipt,
        result: &CommitResult,
    ) {
        let tenant = receipt.message.tenant;
        match result {
            CommitResult::Done { .. } => {
                self.stored[receipt.status as usize] += 1;
                self.finish(cx, persistence, &receipt);
                // Only this tenant is known to have room.
                self.retry_next(cx, persistence, |retries| retries.pop_of(tenant));
            }
            // The command must not wait for room, because finishing its deliveries is how a tenant makes room.
            CommitResult::Refused(Refusal::Full) if receipt.packet_id.is_some() => {
                self.finish(cx, persistence, &receipt);
                if self.reserve(tenant) {
                    self.retry_later(cx, Receipt { packet_id: None, ..receipt });
                } else {
                    count_lost(cx, &receipt);
                }
            }
            CommitResult::Refused(Refusal::Full | Refusal::Unavailable) | CommitResult::Unknown
                if receipt.status.is_acknowledged() =>
            {
                self.retry_later(cx, receipt);
            }
            CommitResult::Refused(_) | CommitResult::Unknown => {
                count_lost(cx, &receipt);
                self.finish(cx, persistence, &receipt);
            }
        }
    }

    /// Frees a receipt's place in its session's window or in the reserve.
    fn finish(&mut self, cx: &mut Context, persistence: &mut Persistence, receipt: &Receipt) {
        match receipt.packet_id {
            Some(packet_id) => finish_command(cx, persistence, receipt, packet_id),
            None => self.release(receipt.message.tenant),
        }
    }

    fn retry_later(&mut self, cx: &mut Context, receipt: Receipt) {
        self.retries.push(receipt.message.tenant, receipt);
        cx.arm_once(Timer::Receipts, RETRY_MS);
    }

    /// Handles [`Timer::Receipts`].
    pub fn retry(&mut self, cx: &mut Context, persistence: &mut Persistence) {
        for _ in 0..MAX_RETRIES {
            self.retry_next(cx, persistence, TenantTurns::pop);
        }
        if !self.retries.is_empty() {
            cx.arm_once(Timer::Receipts, RETRY_MS);
        }
    }

    /// Repeats the commit of the first receipt from `pop` that is still wanted, if there is one.
    fn retry_next(
        &mut self,
        cx: &mut Context,
        persistence: &mut Persistence,
        pop: impl Fn(&mut TenantTurns<Receipt>) -> Option<Receipt>,
    ) {
        while let Some(receipt) = pop(&mut self.retries) {
            // Only its session's window bounds a receipt that is not in the reserve.
            let is_unbounded = receipt.packet_id.is_some() && cx.clients.session(receipt.session).is_none();
            if cx.serves(receipt.message.tenant) {
                if !is_unbounded && !cx.policies.is_erased(&receipt.message) {
                    return commit(cx, receipt);
                }
                count_lost(cx, &receipt);
            }
            self.finish(cx, persistence, &receipt);
        }
    }

    /// Blanks the waiting receipts that an erasure covers, because it can end before their next attempt.
    pub fn erase(&mut self, changed: &BTreeMap<TenantId, Vec<Erasure>>) {
        for (tenant, erasures) in changed {
            for mut receipt in self.retries.take(*tenant) {
                erase(erasures, &mut receipt.message);
                self.retries.push(*tenant, receipt);
            }
        }
    }
}

fn commit(cx: &mut Context, receipt: Receipt) {
    let message = Arc::clone(&receipt.message);
    let append = Append { message, partition: EMBEDDED, log: true, retain: false, spill: None };
    let durability = cx.durability();
    cx.commit(Op::Receipt(receipt), alloc::vec![Write::Append(append)], durability);
}

/// Counts a receipt that is not stored. The statistics do not name its client, which may have been erased.
fn count_lost(cx: &mut Context, receipt: &Receipt) {
    let party = Party { tenant: receipt.message.tenant, role: Role::Publisher, name: "" };
    let lost = Lost::packet(PREFIX, QoS::AtLeastOnce, receipt.message.payload());
    cx.clients.dropped(Drop::StoreRefused, &party, &lost);
}

/// Continues the delivery of the command that has waited for a receipt.
fn finish_command(cx: &mut Context, persistence: &mut Persistence, receipt: &Receipt, packet_id: u16) {
    qos::finish_confirmed(cx, receipt.session, packet_id, receipt.status);
    let Some(session) = cx.clients.session(receipt.session) else { return };
    if session.conn().is_none() && session.outlives_connection() {
        // The cursor that was stored at the disconnect still lists the command.
        session.stored_mut().mark_changed_offline();
        persistence.store_if_changed_offline(cx, receipt.session);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tenant_leaves_room_for_the_receipts_of_others() {
        let mut receipts = Receipts::default();
        let mut fill =
            |tenant| (0..MAX_UNHELD).map(|_| u32::from(receipts.reserve(TenantId(tenant)))).sum::<u32>();
        let taken = [fill(0), fill(1)];
        assert_eq!(taken, [MAX_UNHELD / 2, MAX_UNHELD / 4]);
        for (tenant, count) in (0..).zip(taken) {
            (0..count).for_each(|_| receipts.release(TenantId(tenant)));
        }
        assert_eq!(receipts, Receipts::default());
    }
}
