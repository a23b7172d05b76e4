//! Logins that were refused, for those who have to find out why: which client, from where, and what each authenticator
//! of the chain said. In memory and bounded; a repeated one is counted, not kept again. Passwords and tokens never come
//! here.

use mast_core::codec::Reason;
use std::{
    collections::{HashMap, VecDeque},
    net::IpAddr,
    sync::{Mutex, PoisonError},
};

use mast_core::time::Wall;

/// Refused logins that are kept of one tenant.
const KEPT: usize = 100;
/// Tenants that have any. One more pushes out the one whose last refusal is longest ago.
const TENANTS: usize = 500;
/// Bytes that are kept of a client id and of a user name.
const TEXT: usize = 128;

/// What one authenticator, or another check, said.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Said {
    /// The name of the authenticator, or what was checked.
    pub by: &'static str,
    pub why: &'static str,
}

impl Said {
    /// The cause of a refusal after authentication, by its CONNACK reason code.
    pub(crate) fn by_shard(reason: Reason) -> Said {
        let (by, why) = match reason {
            Reason::QUOTA_EXCEEDED => ("limit", "a connection, session or storage limit is reached"),
            Reason::CONNECTION_RATE_EXCEEDED => ("limit", "the tenant's connection rate is exceeded"),
            Reason::NOT_AUTHORIZED => {
                ("session", "the client id belongs to another user, or the will topic is denied")
            }
            Reason::SERVER_BUSY => ("session", "a newer connection uses the same client id"),
            Reason::USE_ANOTHER_SERVER => ("node", "this edge is draining"),
            Reason::SERVER_UNAVAILABLE | Reason::IMPLEMENTATION_SPECIFIC_ERROR => {
                ("node", "the session could not be stored or loaded, or the node is stopping")
            }
            _ => ("limit", "the CONNECT asks for more than the tenant's limits allow"),
        };
        Said { by, why }
    }
}

/// What is found out about a login on its way through the checks.
#[derive(Debug, Default)]
pub struct Trail {
    pub said: Vec<Said>,
    /// Whose client it is, where that came out.
    pub owner: Option<Owner>,
}

/// Whose client somebody is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Owner {
    Tenant(String),
    /// A user of no tenant of its own: the default one's.
    Default,
}

impl Trail {
    pub fn say(&mut self, by: &'static str, why: &'static str) {
        self.said.push(Said { by, why });
    }
}

/// A login that was refused.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Attempt {
    pub client_id: String,
    /// As the client says it.
    pub user: Option<String>,
    /// `None`: a unix socket.
    pub address: Option<IpAddr>,
    pub said: Vec<Said>,
}

impl Attempt {
    /// Takes the beginnings of the texts.
    pub fn new(client_id: &str, user: Option<&str>, address: Option<IpAddr>, said: Vec<Said>) -> Attempt {
        let short = |text: &str| text[..text.floor_char_boundary(TEXT)].to_owned();
        Attempt { client_id: short(client_id), user: user.map(short), address, said }
    }
}

/// The same login, once or more often.
#[derive(Debug, Clone)]
pub struct Attempts {
    pub attempt: Attempt,
    pub count: u64,
    pub first: Wall,
    pub last: Wall,
}

/// See the module. Those for which no tenant was found are under the empty name.
#[derive(Default)]
pub struct RefusedLogins(Mutex<HashMap<String, VecDeque<Attempts>>>);

impl RefusedLogins {
    /// Takes one in.
    pub fn add(&self, tenant: Option<&str>, attempt: Attempt, now: Wall) {
        let tenant = tenant.unwrap_or_default();
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if !all.contains_key(tenant) && all.len() >= TENANTS {
            let named = all.iter().filter(|(name, _)| !name.is_empty());
            let oldest =
                named.min_by_key(|(_, list)| list.back().map(|a| a.last)).map(|(name, _)| name.clone());
            oldest.and_then(|name| all.remove(&name));
        }
        let list = all.entry(tenant.to_owned()).or_default();
        let known = list.iter().position(|a| a.attempt == attempt).and_then(|at| list.remove(at));
        let (count, first) = known.map_or((0, now), |a| (a.count, a.first));
        list.push_back(Attempts { attempt, count: count + 1, first, last: now });
        if list.len() > KEPT {
            list.pop_front();
        }
    }

    /// Those of a tenant, or those for which none was found; the last one first.
    pub fn list(&self, tenant: Option<&str>) -> Vec<Attempts> {
        let all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.get(tenant.unwrap_or_default())
            .map(|list| list.iter().rev().cloned().collect())
            .unwrap_or_default()
    }

    /// Nothing is known of a tenant any more.
    pub fn forget(&self, tenant: &str) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).remove(tenant);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn attempt(id: &str) -> Attempt {
        Attempt::new(id, Some("ann"), None, vec![Said { by: "password", why: "wrong password" }])
    }

    #[test]
    fn repeated_ones_are_counted_and_memory_is_bounded() {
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
        assert_eq!(refused.list(None).len(), KEPT);
        assert!(refused.list(None).iter().all(|a| a.attempt.client_id.len() <= TEXT));
        assert!(refused.0.lock().unwrap_or_else(PoisonError::into_inner).len() <= TENANTS);
        assert!(refused.list(Some("acme")).is_empty(), "pushed out");
        assert_eq!(refused.list(Some("t999")).len(), 1);
        refused.forget("t999");
        assert!(refused.list(Some("t999")).is_empty());
    }
}
