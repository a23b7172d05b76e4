//! Traffic counters of one connection. They reach the tenant in batches, so a packet needs no tenant lookup.

use crate::field::{put_skipped, take_default};
use crate::sys::TenantCounters;

/// The distance between a publisher's samples is at most this fraction of its messages in the period.
const SAMPLE_DIVISOR: u64 = 64;

/// PUBLISH packets, and the bytes of all MQTT packets, from the broker's point of view.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names say it")]
pub struct Counts {
    pub messages_in: u64,
    pub messages_out: u64,
    pub bytes_in: u64,
    pub bytes_out: u64,
}

/// Traffic since the last [`Traffic::move_to`].
#[derive(Debug, Default)]
pub(crate) struct Traffic {
    packets_in: u64,
    bytes_in: u64,
    responses_out: u64,
    payload_out: u64,
    bytes_out: u64,
    /// Since the last [`Traffic::take_counts`]. Its bytes lag behind the fields above.
    counts: Counts,
    /// The values of `counts.messages_in` at the previous and the next sample.
    samples: (u32, u32),
}

crate::field::fields! { Traffic { packets_in, bytes_in, responses_out, payload_out, bytes_out; counts(put_skipped, take_default), samples(put_skipped, take_default) } }

impl Traffic {
    pub const fn received(&mut self, packet_len: usize) {
        self.packets_in += 1;
        self.bytes_in += packet_len as u64;
    }

    pub const fn responded(&mut self) {
        self.responses_out += 1;
    }

    pub const fn published(&mut self, payload_len: usize) {
        self.payload_out += payload_len as u64;
        self.counts.messages_out += 1;
    }

    /// Counts a PUBLISH from the client. If it is to be a sample, returns how many messages it stands for.
    #[inline]
    pub const fn count_publish(&mut self) -> Option<u64> {
        self.counts.messages_in += 1;
        if self.counts.messages_in >= self.samples.1 as u64 {
            Some(self.counts.messages_in - self.samples.0 as u64)
        } else {
            None
        }
    }

    /// Chooses the next sample. A fixed distance would always hit the same one of a publisher's topics.
    pub fn sample_after(&mut self, random: u64) {
        let count = self.counts.messages_in;
        let next = count + 1 + random % (count / SAMPLE_DIVISOR + 1);
        self.samples = (u32::try_from(count).unwrap_or(u32::MAX), u32::try_from(next).unwrap_or(u32::MAX));
    }

    /// The counts of the period so far.
    pub const fn final_counts(&self) -> Counts {
        Counts {
            bytes_in: self.counts.bytes_in + self.bytes_in,
            bytes_out: self.counts.bytes_out + self.bytes_out,
            ..self.counts
        }
    }

    /// Ends the period. Call it after [`Traffic::move_to`].
    pub fn take_counts(&mut self) -> Option<Counts> {
        self.samples = (0, 0);
        Some(core::mem::take(&mut self.counts)).filter(|counts| *counts != Counts::default())
    }

    pub const fn wrote(&mut self, len: usize) {
        self.bytes_out += len as u64;
    }

    pub fn move_to(&mut self, tenant: &mut TenantCounters) {
        let Traffic { packets_in, bytes_in, responses_out, payload_out, bytes_out, counts, samples } =
            core::mem::take(self);
        self.counts = Counts {
            bytes_in: counts.bytes_in + bytes_in,
            bytes_out: counts.bytes_out + bytes_out,
            ..counts
        };
        self.samples = samples;
        tenant.packets_in += packets_in;
        tenant.bytes_in += bytes_in;
        tenant.responses_out += responses_out;
        tenant.publish_bytes_out += payload_out;
        tenant.bytes_out += bytes_out;
    }
}
