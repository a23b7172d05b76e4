//! Whether a ban applies to a client.

use super::bans::{Ban, Banned};
use mast_core::authz::glob_matches;
use mast_core::time::Wall;
use std::net::IpAddr;

/// The type of a ban's target; the `kind` label of `mast_banned_total`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BanKind {
    Client,
    Pattern,
    User,
    Address,
}

impl BanKind {
    pub const ALL: [BanKind; 4] = [BanKind::Client, BanKind::Pattern, BanKind::User, BanKind::Address];

    /// The metric label value.
    pub const fn as_str(self) -> &'static str {
        match self {
            BanKind::Client => "client_id",
            BanKind::Pattern => "client_id_pattern",
            BanKind::User => "user",
            BanKind::Address => "address",
        }
    }
}

/// The client to check against the bans, with as much of its identity as is known.
#[derive(Debug, Clone, Copy, Default)]
pub struct BanCandidate<'a> {
    /// `None` if the tenant is not known yet; then only bans for all tenants apply.
    pub tenant: Option<&'a str>,
    pub client_id: &'a str,
    pub user: Option<&'a str>,
    /// `None`: a unix socket.
    pub address: Option<IpAddr>,
}

impl Ban {
    /// Whether this ban is active at `now` and matches the client.
    pub fn holds(&self, client: &BanCandidate<'_>, now: Wall) -> bool {
        self.is_active(now)
            && self.tenant.as_deref().is_none_or(|t| client.tenant == Some(t))
            && match &self.who {
                Banned::Client(id) => client.client_id == id,
                Banned::Pattern(pattern) => glob_matches(pattern, client.client_id),
                Banned::User(user) => client.user == Some(user),
                Banned::Address(network) => client.address.is_some_and(|a| network.contains(a)),
            }
    }

    /// Whether the ban has not expired.
    pub fn is_active(&self, now: Wall) -> bool {
        self.until.is_none_or(|until| now < until)
    }

    /// The type of the ban's target.
    pub fn kind(&self) -> BanKind {
        match &self.who {
            Banned::Client(_) => BanKind::Client,
            Banned::Pattern(_) => BanKind::Pattern,
            Banned::User(_) => BanKind::User,
            Banned::Address(_) => BanKind::Address,
        }
    }

    /// Whether both bans have the same tenant and target.
    pub fn same(&self, other: &Ban) -> bool {
        self.tenant == other.tenant && self.who == other.who
    }
}
