//! The tenants that an alarm of a service names. They outlast its connections.

use mast_core::time::Mono;
use std::collections::BTreeMap;

/// The most tenants that an alarm names.
const MAX_NAMED: usize = 10;

#[derive(Default)]
pub(super) struct RecentTenants {
    listed_until: BTreeMap<Box<str>, Mono>,
}

impl RecentTenants {
    /// Lists these tenants for `millis`.
    pub fn record(&mut self, tenants: impl IntoIterator<Item = Box<str>>, now: Mono, millis: u64) {
        self.remove_expired(now);
        let until = now.after_millis(millis);
        self.listed_until.extend(tenants.into_iter().map(|tenant| (tenant, until)));
    }

    /// Names the tenants. `None` if there are none.
    pub fn describe(&mut self, now: Mono) -> Option<String> {
        self.remove_expired(now);
        let names: Vec<&str> = self.listed_until.keys().take(MAX_NAMED).map(|name| &**name).collect();
        let named = names.join(", ");
        match self.listed_until.len() {
            0 => None,
            1 => Some(format!("tenant {named}")),
            2..=MAX_NAMED => Some(format!("tenants {named}")),
            count => Some(format!("tenants {named} and {} more", count - MAX_NAMED)),
        }
    }

    fn remove_expired(&mut self, now: Mono) {
        self.listed_until.retain(|_, until| now < *until);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tenant_is_listed_until_it_stops_timing_out() {
        let at = |seconds: u64| Mono(seconds * 1_000_000);
        let mut timeouts = RecentTenants::default();
        timeouts.record(["a", "b"].map(Box::<str>::from), at(0), 90_000);
        timeouts.record([Box::<str>::from("b")], at(30), 90_000);
        assert_eq!(timeouts.describe(at(89)).as_deref(), Some("tenants a, b"));
        assert_eq!(timeouts.describe(at(90)).as_deref(), Some("tenant b"));
        assert_eq!(timeouts.describe(at(120)), None);
    }
}
