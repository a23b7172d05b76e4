//! Quota messages between a shard and a tenant's home shard, and the usage that nodes report to each other.
//!
//! A tenant whose clients are spread over several shards has its limits counted on one of them, its *home
//! shard*. The other shards request quota from it and release quota to it. Each kind of limit, such as
//! connections or publishes per second, is a [`Row`] of the table of tenant limits. Rates are handed out as
//! *leases*: batches of tokens that a shard then spends on its own.

use crate::ids::TenantId;
use crate::tenant::limits::Row;
use alloc::boxed::Box;
use smallvec::SmallVec;

/// The limits from which a request needs one unit each, such as one connection and one persistent session.
#[derive(Clone, Debug, Default)]
pub struct Wants(SmallVec<Row, 3>);

impl Wants {
    pub(crate) fn push(&mut self, row: Row, wanted: bool) {
        if wanted {
            self.0.push(row);
        }
    }

    pub(crate) fn has(&self, row: Row) -> bool {
        self.0.contains(&row)
    }

    pub(crate) fn retain(&mut self, keep: impl Fn(Row) -> bool) {
        self.0.retain(|row| keep(*row));
    }

    pub(crate) fn rows(&self) -> impl Iterator<Item = Row> + use<> {
        self.0.clone().into_iter()
    }
}

/// A quota request to a home shard.
#[derive(Clone, Debug)]
pub struct QuotaRequest {
    /// The tenant that owns the quota.
    pub tenant: TenantId,
    /// Matches the response to this request.
    pub token: u64,
    /// The version of the tenant rules and limits on the requesting shard. If it has changed when the
    /// response arrives, the request is repeated.
    pub era: u64,
    /// Rows that are granted together or not at all.
    pub wants: Wants,
    /// Alternative to `wants`: requests as many subscriptions as are available, up to this number.
    pub partial: u32,
    /// The client is moving from another node and reuses the slot it holds there.
    pub moved: bool,
}

/// The response to an [`QuotaRequest`].
#[derive(Clone, Debug)]
pub struct QuotaResponse {
    /// The tenant that owns the quota.
    pub tenant: TenantId,
    /// The request's token.
    pub token: u64,
    /// The `era` of the request.
    pub era: u64,
    /// The `wants` of the request.
    pub wants: Wants,
    /// The number of subscriptions granted, out of [`QuotaRequest::partial`].
    pub granted: u32,
    /// The limit that refused the request, if any.
    pub refused: Option<Row>,
}

/// A message between a shard and a tenant's home shard.
#[derive(Clone, Debug)]
pub enum QuotaMsg {
    /// Requests quota for a client.
    Request(QuotaRequest),
    /// Grants or refuses a request.
    Response(QuotaResponse),
    /// Releases quota that a client held.
    Give {
        /// The tenant that owns the quota.
        tenant: TenantId,
        /// The limit to credit.
        row: Row,
        /// The number of units released.
        n: u64,
    },
    /// Charges quota without a request: the client already held it in another form, on another node or before a restart.
    Took {
        /// The tenant that owns the quota.
        tenant: TenantId,
        /// The limit to charge.
        row: Row,
        /// The number of units charged.
        n: u64,
    },
    /// Reports the sender's full usage, which replaces what the home shard has counted for that shard.
    Use {
        /// The tenant that owns the quota.
        tenant: TenantId,
        /// The numbers of connections, persistent sessions, subscriptions and shared groups.
        used: [u64; 4],
    },
    /// Requests rate tokens.
    LeaseRequest {
        /// The tenant that owns the quota.
        tenant: TenantId,
        /// Which rate: 0 for publishes, 1 for publish bytes, 2 for deliveries and 3 for delivery bytes.
        rate: u8,
        /// The number of tokens requested.
        want: u64,
    },
    /// Grants rate tokens.
    Lease {
        /// The tenant that owns the quota.
        tenant: TenantId,
        /// Which rate, numbered as in the request.
        rate: u8,
        /// The number of tokens granted.
        tokens: u64,
        /// How many of the tokens exceed a rate that is observed but not enforced.
        over: u64,
    },
    /// Requests quota for a retained message.
    RetainRequest {
        /// The tenant that owns the quota.
        tenant: TenantId,
        /// Matches the response to this request.
        token: u64,
        /// The message's topic.
        topic: Box<str>,
        /// The message's size in bytes.
        size: u64,
    },
    /// Grants or refuses quota for a retained message.
    RetainResponse {
        /// The request's token.
        token: u64,
        /// Quota was reserved and must be released.
        held: bool,
        /// The message must not be retained.
        refused: bool,
    },
    /// Releases the reservation of a retained message that was not stored.
    RetainGive {
        /// The tenant that owns the quota.
        tenant: TenantId,
        /// The message's topic.
        topic: Box<str>,
    },
}

/// Number of rates shared between nodes: the CONNECT rate and the leased rates.
const RATES: usize = 5;

/// One tenant's usage on one node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Used {
    /// Connections, persistent sessions, subscriptions and shared groups.
    pub counted: [u64; 4],
    /// Per second: CONNECTs, publishes, publish bytes, deliveries and delivery bytes.
    pub rates: [u64; RATES],
}
