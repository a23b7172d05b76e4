//! Stores [receipts](crate::receipt).
//!
//! An acknowledged command stays in its session's window until its receipt is stored. After a crash, the client therefore
//! receives and acknowledges it again, and no other state is needed. The window also bounds these receipts. Those of
//! expired and dropped commands get one attempt, and share [`MAX_UNHELD`].

use crate::delivery::qos;
use crate::ids::TenantId;
use crate::message::QoS;
use crate::pending::ops::Op;
use crate::pending::timer::Timer;
use crate::pending::turns::TenantTurns;
use crate::receipt::{PREFIX, Receipt, Status};
use crate::shard::Shard;
use crate::store::port::{CommitResult, Refusal, Write};
use crate::sys::Drop;
use crate::sys::drops::{Lost, Party, Role};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

/// A shard's unfinished commits of receipts that no window holds. A tenant may use as many as it leaves free.
const MAX_UNHELD: u32 = 32_768;
const RETRY_MS: u64 = 1000;
/// The commits that are repeated at a time.
const MAX_RETRIES: usize = 4096;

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
}

impl Shard {
    /// The number of receipts that this shard has stored, by status.
    #[doc(hidden)]
    #[must_use]
    pub fn receipt_counts(&self) -> Vec<(&'static str, u64)> {
        Status::ALL.into_iter().map(Status::as_str).zip(self.receipts.stored).collect()
    }

    pub(super) fn store_receipt(&mut self, receipt: Receipt) {
        if receipt.packet_id.is_none() && !self.receipts.reserve(receipt.message.tenant) {
            return self.abandon_receipt(&receipt);
        }
        let writes = Vec::from_iter(self.append_retaining(&receipt.message, false, true).map(Write::Append));
        let durability = self.cx.durability();
        self.cx.commit(Op::Receipt(receipt), writes, durability);
    }

    /// Handles the result of [`Op::Receipt`].
    pub(super) fn receipt_stored(&mut self, receipt: Receipt, result: &CommitResult) {
        let tenant = receipt.message.tenant;
        if receipt.packet_id.is_none() {
            self.receipts.release(tenant);
        }
        match result {
            CommitResult::Done { .. } => {
                self.receipts.stored[receipt.status as usize] += 1;
                self.finish_command(&receipt);
            }
            CommitResult::Refused(Refusal::Unavailable) | CommitResult::Unknown
                if receipt.packet_id.is_some() =>
            {
                self.receipts.retries.push(tenant, receipt);
                self.cx.arm_once(Timer::Receipts, RETRY_MS);
            }
            // A tenant without room must not wait for it, because finishing its deliveries is how it makes room.
            CommitResult::Refused(_) | CommitResult::Unknown => self.abandon_receipt(&receipt),
        }
    }

    /// Handles [`Timer::Receipts`].
    pub(super) fn retry_receipts(&mut self) {
        for _ in 0..MAX_RETRIES {
            let Some(receipt) = self.receipts.retries.pop() else { return };
            if self.cx.clients.session(receipt.session).is_none()
                || self.cx.options.is_erased(&receipt.message)
            {
                self.abandon_receipt(&receipt);
            } else {
                self.store_receipt(receipt);
            }
        }
        self.cx.arm_once(Timer::Receipts, RETRY_MS);
    }

    /// Counts a receipt that is not stored. The statistics do not name its client, which may have been erased.
    fn abandon_receipt(&mut self, receipt: &Receipt) {
        let party = Party { tenant: receipt.message.tenant, role: Role::Publisher, name: "" };
        let lost = Lost::packet(PREFIX, QoS::AtLeastOnce, receipt.message.payload());
        self.cx.clients.dropped(Drop::StoreRefused, &party, &lost);
        self.finish_command(receipt);
    }

    /// Ends the delivery of the command that has waited for a receipt.
    fn finish_command(&mut self, receipt: &Receipt) {
        let Some(packet_id) = receipt.packet_id else { return };
        qos::finish_confirmed(&mut self.cx, receipt.session, packet_id);
        let Some(session) = self.cx.clients.session(receipt.session) else { return };
        if session.conn().is_none() && session.outlives_connection() {
            // The cursor that was stored at the disconnect still lists the command.
            session.stored_mut().mark_changed_offline();
            self.persistence.store_if_changed_offline(&mut self.cx, receipt.session);
        }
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
