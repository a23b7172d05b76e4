//! The settings of a local connector, which publishes copies into its own tenant.

use super::{Address, Connector, ConnectorType, DEFAULTS, Definition, Problems};
use mast_core::topic;
use std::collections::BTreeSet;

pub(super) const DEFINITION: Definition = Definition {
    name: "local",
    schemes: &[("local", 0)],
    keys: "each fields batch retain to topic payload delay latest",
    address,
    check,
    has_side_queue: false,
    ..DEFAULTS
};

/// The keys of all types that have no effect without a server.
const SERVER_KEYS: &str =
    "rate use_proxy username password ca cert key ca_file cert_file key_file verify_host tls_allow";
const MAX_FILTERS: usize = 16;

fn address(url: &str, port: u16, tls: bool) -> Result<Address, &'static str> {
    if !matches!(url.split_once(':'), Some((_, "" | "//"))) {
        return Err("a local connector's URL is `local:`, without a host or path");
    }
    Ok(Address { host: "local".to_owned(), port, tls, websocket: false, path: String::new() })
}

fn check(connector: &Connector, problems: &mut Problems) {
    if connector.kind != ConnectorType::Local {
        return;
    }
    let keys = &connector.keys;
    for key in SERVER_KEYS.split(' ') {
        problems.check(!connector.is_set(key), key, "does not apply to a connector of the type local");
    }
    problems.check(keys.url.len() == 1, "url", "a local connector has one URL");
    if !(1..=MAX_FILTERS).contains(&keys.to.len()) {
        problems.add("to", format!("needs 1 to {MAX_FILTERS} filters that cover the topics of the copies"));
        return;
    }
    for filter in &keys.to {
        if filter.starts_with('$') || topic::check_filter(filter, &topic::Limits::default()).is_err() {
            problems.add("to", format!("{filter:?}: expected a topic filter that does not start with $"));
            return;
        }
    }
    let has_fields = !keys.fields.is_empty();
    problems.check(keys.payload.is_none() || !has_fields, "payload", "cannot be combined with fields");
    problems.check(
        keys.each.is_none() || keys.payload.is_some() || has_fields,
        "each",
        "needs payload or fields",
    );
    problems.check(!keys.latest || !keys.delay.is_zero(), "latest", "needs a delay");
    if let Err(problem) = connector.check_cycles([]) {
        problems.add("to", problem);
    }
    if keys.topic.is_none() {
        for filter in connector.routes.renamed_filters() {
            if !keys.to.iter().any(|to| topic::overlap(to, filter)) {
                problems.add(
                    "to",
                    format!("matches no copy on {filter:?}; change it, the route's prefixes or `topic`"),
                );
                return;
            }
        }
    }
}

/// What a cycle does to the number of copies. The highest value among its connectors decides.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Growth {
    Steady,
    /// A condition can end the loop, so the hop limit deals with it.
    MayEnd,
    Multiplies,
}

impl Growth {
    fn of(connector: &Connector) -> Growth {
        if connector.keys.each.is_some() {
            Growth::Multiplies
        } else if connector.keys.r#where.is_some() {
            Growth::MayEnd
        } else {
            Growth::Steady
        }
    }
}

impl Connector {
    /// Whether a key was set, even if to its default.
    pub fn is_set(&self, key: &str) -> bool {
        self.shown.iter().any(|(name, _)| *name == key)
    }

    /// Whether it is a local connector whose copy of a retained message is retained.
    pub fn retains_copies(&self) -> bool {
        self.kind == ConnectorType::Local && (self.keys.retain || !self.is_set("retain"))
    }

    fn republishes(&self) -> bool {
        self.kind == ConnectorType::Local && self.keys.enabled
    }

    fn feeds(&self, other: &Connector) -> bool {
        other.routes.local_filters().any(|filter| self.keys.to.iter().any(|to| topic::overlap(to, filter)))
    }

    /// Fails if its copies can return to it, directly or through `others`. It replaces any of those that has its name.
    pub fn check_cycles<'a>(&'a self, others: impl IntoIterator<Item = &'a Connector>) -> Result<(), String> {
        if !self.republishes() {
            return Ok(());
        }
        let mut others = Vec::from_iter(others);
        others.retain(|other| other.tenant == self.tenant && other.name != self.name && other.republishes());
        let mut visited = BTreeSet::new();
        let mut reached = vec![(self, self.name.clone(), Growth::of(self))];
        while let Some((last, path, growth)) = reached.pop() {
            if growth != Growth::MayEnd && last.feeds(self) {
                return Err(format!(
                    "the copies would return to this connector's topics in a cycle: {path} -> {}",
                    self.name
                ));
            }
            for next in others.iter().copied().filter(|next| last.feeds(next)) {
                let growth = growth.max(Growth::of(next));
                if visited.insert((&next.name, growth)) {
                    reached.push((next, format!("{path} -> {}", next.name), growth));
                }
            }
        }
        Ok(())
    }
}
