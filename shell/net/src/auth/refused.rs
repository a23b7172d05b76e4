//! A bounded in-memory history of refused logins, for troubleshooting: the client, its address and each authenticator's
//! reason. Repeats of the same login are counted in one entry. Passwords and tokens are never recorded.

use super::chain::User;
use super::login_basis::{Evidence, Proof};
use mast_core::activity::RefusalCause;
use mast_core::codec::Reason;
use mast_core::tenant::limits::Row;
use mast_obs::activity::Happening;
use std::{
    collections::{HashMap, VecDeque},
    net::IpAddr,
    sync::{Arc, Mutex, PoisonError},
};

use mast_core::time::Wall;

/// Maximum number of entries per tenant.
const MAX_ENTRIES_PER_TENANT: usize = 100;
/// Maximum number of tenants with entries. At the limit, the tenant whose last refusal is oldest is evicted.
const MAX_TENANTS: usize = 500;
/// Client ids and user names are truncated to this length.
const MAX_TEXT_BYTES: usize = 128;

/// The reason why one authenticator, or another check, did not accept a login.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RefusalReason {
    /// The name of the authenticator or check.
    pub by: &'static str,
    pub why: &'static str,
}

impl RefusalReason {
    /// The cause of a refusal after authentication, by its CONNACK reason code and what the shard has noted.
    pub fn by_shard(reason: Reason, cause: Option<RefusalCause>) -> RefusalReason {
        let (by, why) = match reason {
            Reason::QUOTA_EXCEEDED => match cause {
                Some(RefusalCause::Limit(Row::Connections)) => {
                    ("limit", "the tenant's limit `connections` is reached")
                }
                Some(RefusalCause::Limit(_)) => {
                    ("limit", "the tenant's limit `persistent_sessions` is reached")
                }
                Some(RefusalCause::WillDenied) | None => {
                    ("limit", "the tenant has used its share of the store or of the memory")
                }
            },
            Reason::CONNECTION_RATE_EXCEEDED => ("limit", "the tenant's connection rate is exceeded"),
            Reason::NOT_AUTHORIZED if cause == Some(RefusalCause::WillDenied) => {
                ("will", "the client may not publish to the topic of its will")
            }
            Reason::NOT_AUTHORIZED => {
                ("session", "the client id belongs to another user; `mast session delete` frees a client id")
            }
            Reason::SERVER_BUSY => ("session", "a newer connection uses the same client id"),
            Reason::USE_ANOTHER_SERVER => ("node", "this edge is draining"),
            Reason::SERVER_UNAVAILABLE | Reason::IMPLEMENTATION_SPECIFIC_ERROR => (
                "node",
                "the session could not be stored or loaded, the will could not be checked, or the node is stopping",
            ),
            _ => ("limit", "the CONNECT asks for more than the tenant's limits allow"),
        };
        RefusalReason { by, why }
    }
}

/// Diagnostics collected while a login passes through the checks.
#[derive(Debug, Default)]
pub struct LoginDiagnostics {
    /// The reason from each check, in order.
    pub reasons: Vec<RefusalReason>,
    /// The client's tenant, if it could be determined.
    pub owner: Option<Owner>,
    /// Set by the authenticator that has accepted the login.
    pub evidence: Option<Arc<Evidence>>,
}

/// The tenant that a refused client belongs to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Owner {
    Tenant(String),
    /// The user has no tenant of its own, and so belongs to the default tenant.
    Default,
}

impl LoginDiagnostics {
    /// Records what the login of `user` rests on, and returns that user.
    pub fn accept(&mut self, proof: Proof, user: User) -> User {
        self.evidence = Some(Arc::new(Evidence { proof, user: user.clone() }));
        user
    }

    /// Records that the check `by` did not accept the login, and why.
    pub fn record(&mut self, by: &'static str, why: &'static str) {
        self.reasons.push(RefusalReason { by, why });
    }
}

/// A login that was refused.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Attempt {
    pub client_id: String,
    /// The user name as the client sent it, unverified.
    pub user: Option<String>,
    /// `None`: a unix socket.
    pub address: Option<IpAddr>,
    /// The reason from each check, in order.
    pub reasons: Vec<RefusalReason>,
}

impl Attempt {
    /// Creates an attempt, truncating the client id and user name.
    pub fn new(
        client_id: &str,
        user: Option<&str>,
        address: Option<IpAddr>,
        reasons: Vec<RefusalReason>,
    ) -> Attempt {
        let truncate = |text: &str| text[..text.floor_char_boundary(MAX_TEXT_BYTES)].to_owned();
        Attempt { client_id: truncate(client_id), user: user.map(truncate), address, reasons }
    }

    /// The reasons of all checks in one line.
    pub fn cause(&self) -> String {
        Vec::from_iter(self.reasons.iter().map(|reason| format!("{}: {}", reason.by, reason.why))).join("; ")
    }

    pub fn as_happening(&self) -> Happening {
        Happening::Refused {
            user: self.user.as_deref().map(Box::from),
            address: self.address,
            reason: Box::new(self.cause().into()),
        }
    }
}

/// A refused login with its number of repeats and the times of the first and last.
#[derive(Debug, Clone)]
pub struct Attempts {
    pub attempt: Attempt,
    pub count: u64,
    pub first: Wall,
    pub last: Wall,
}

/// Refused logins by tenant. Those with an unknown tenant are stored under the empty string.
#[derive(Default)]
pub struct RefusedLogins(Mutex<HashMap<String, VecDeque<Attempts>>>);

impl RefusedLogins {
    /// Records a refused login.
    pub fn add(&self, tenant: Option<&str>, attempt: Attempt, now: Wall) {
        let tenant = tenant.unwrap_or_default();
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if !all.contains_key(tenant) && all.len() >= MAX_TENANTS {
            let named = all.iter().filter(|(name, _)| !name.is_empty());
            let oldest =
                named.min_by_key(|(_, list)| list.back().map(|a| a.last)).map(|(name, _)| name.clone());
            oldest.and_then(|name| all.remove(&name));
        }
        let list = all.entry(tenant.to_owned()).or_default();
        let known = list.iter().position(|a| a.attempt == attempt).and_then(|at| list.remove(at));
        let (count, first) = known.map_or((0, now), |a| (a.count, a.first));
        list.push_back(Attempts { attempt, count: count + 1, first, last: now });
        if list.len() > MAX_ENTRIES_PER_TENANT {
            list.pop_front();
        }
    }

    /// The refused logins of a tenant, or with `None` those whose tenant is unknown. The most recent comes first.
    pub fn list(&self, tenant: Option<&str>) -> Vec<Attempts> {
        let all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.get(tenant.unwrap_or_default())
            .map(|list| list.iter().rev().cloned().collect())
            .unwrap_or_default()
    }

    /// Removes all entries of a tenant.
    pub fn forget(&self, tenant: &str) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).remove(tenant);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn attempt(id: &str) -> Attempt {
        Attempt::new(id, Some("ann"), None, vec![RefusalReason { by: "password", why: "wrong password" }])
    }

    #[test]
    fn repeated_refusals_are_counted_and_memory_is_bounded() {
        let refused = RefusedLogins::default();
        for at in 0..3 {
            refused.add(Some("acme"), attempt("a"), Wall(at));
            refused.add(Some("acme"), attempt("b"), Wall(at));
        }
        let seen: Vec<(String, u64, Wall, Wall)> = refused
            .list(Some("acme"))
            .into_iter()
            .map(|a| (a.attempt.client_id, a.count, a.first, a.last))
            .collect();
        assert_eq!(seen, [("b".into(), 3, Wall(0), Wall(2)), ("a".into(), 3, Wall(0), Wall(2))]);
        for n in 0..1000 {
            refused.add(None, attempt(&format!("{n}{}", "ü".repeat(1000))), Wall(n));
            refused.add(Some(&format!("t{n}")), attempt("a"), Wall(n));
        }
        assert_eq!(refused.list(None).len(), MAX_ENTRIES_PER_TENANT);
        assert!(refused.list(None).iter().all(|a| a.attempt.client_id.len() <= MAX_TEXT_BYTES));
        assert!(refused.0.lock().unwrap_or_else(PoisonError::into_inner).len() <= MAX_TENANTS);
        assert!(refused.list(Some("acme")).is_empty(), "the oldest tenant was evicted");
        assert_eq!(refused.list(Some("t999")).len(), 1);
        refused.forget("t999");
        assert!(refused.list(Some("t999")).is_empty());
    }
}
