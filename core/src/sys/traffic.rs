//! Traffic counters of one connection. They reach the tenant in batches, so a packet needs no tenant lookup.

use crate::field::{put_skipped, take_default};
use crate::sparse::{Empty, Sparse};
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
    period: Period,
}

/// Traffic since the last [`Traffic::take_counts`].
#[derive(Debug, Default)]
struct Period {
    /// The bytes up to the last [`Traffic::move_to`].
    bytes_in: u64,
    bytes_out: u64,
    messages_out: u64,
    published: Sparse<Published>,
}

/// The client's messages in a period.
#[derive(Debug, Default)]
struct Published {
    count: u64,
    /// The values of `count` at the previous and the next sample.
    previous_sample: u32,
    next_sample: u32,
}

impl Empty for Published {
    const EMPTY: &'static Published = &Published { count: 0, previous_sample: 0, next_sample: 0 };
}

crate::field::fields! { Traffic { packets_in, bytes_in, responses_out, payload_out, bytes_out; period(put_skipped, take_default) } }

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
        self.period.messages_out += 1;
    }

    /// Counts a PUBLISH from the client. If it is to be a sample, returns how many messages it stands for.
    #[inline]
    pub fn count_publish(&mut self) -> Option<u64> {
        let published = &mut *self.period.published;
        published.count += 1;
        if published.count >= u64::from(published.next_sample) {
            Some(published.count - u64::from(published.previous_sample))
        } else {
            None
        }
    }

    /// Chooses the next sample. A fixed distance would always hit the same one of a publisher's topics.
    pub fn sample_after(&mut self, random: u64) {
        let count = self.period.published.count;
        let next = count + 1 + random % (count / SAMPLE_DIVISOR + 1);
        self.period.published.previous_sample = u32::try_from(count).unwrap_or(u32::MAX);
        self.period.published.next_sample = u32::try_from(next).unwrap_or(u32::MAX);
    }

    /// The counts of the period so far.
    pub fn final_counts(&self) -> Counts {
        Counts {
            bytes_in: self.period.bytes_in + self.bytes_in,
            bytes_out: self.period.bytes_out + self.bytes_out,
            messages_in: self.period.published.count,
            messages_out: self.period.messages_out,
        }
    }

    /// Ends the period. Call it after [`Traffic::move_to`].
    pub fn take_counts(&mut self) -> Option<Counts> {
        let Period { bytes_in, bytes_out, messages_out, published } = core::mem::take(&mut self.period);
        let counts = Counts { messages_in: published.count, messages_out, bytes_in, bytes_out };
        (counts != Counts::default()).then_some(counts)
    }

    pub const fn wrote(&mut self, len: usize) {
        self.bytes_out += len as u64;
    }

    pub fn move_to(&mut self, tenant: &mut TenantCounters) {
        let Traffic { packets_in, bytes_in, responses_out, payload_out, bytes_out, period } =
            core::mem::take(self);
        self.period = period;
        self.period.bytes_in += bytes_in;
        self.period.bytes_out += bytes_out;
        tenant.packets_in += packets_in;
        tenant.bytes_in += bytes_in;
        tenant.responses_out += responses_out;
        tenant.publish_bytes_out += payload_out;
        tenant.bytes_out += bytes_out;
    }

    /// The size of the parts that are allocated on first use, without their contents.
    pub fn boxed_bytes(&self) -> usize {
        self.period.published.boxed_bytes()
    }
}
