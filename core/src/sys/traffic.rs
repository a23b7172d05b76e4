//! Traffic counters of one connection. They reach the tenant in batches, so a packet needs no tenant lookup.

use crate::sys::TenantCounters;

/// Traffic since the last [`Traffic::move_to`].
#[derive(Debug, Default)]
pub(crate) struct Traffic {
    packets_in: u64,
    bytes_in: u64,
    responses_out: u64,
    payload_out: u64,
    bytes_out: u64,
}

crate::field::fields! { Traffic { packets_in, bytes_in, responses_out, payload_out, bytes_out } }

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
    }

    pub const fn wrote(&mut self, len: usize) {
        self.bytes_out += len as u64;
    }

    pub fn move_to(&mut self, tenant: &mut TenantCounters) {
        let Traffic { packets_in, bytes_in, responses_out, payload_out, bytes_out } = core::mem::take(self);
        tenant.packets_in += packets_in;
        tenant.bytes_in += bytes_in;
        tenant.responses_out += responses_out;
        tenant.publish_bytes_out += payload_out;
        tenant.bytes_out += bytes_out;
    }
}
