//! Readiness: each component reports whether it is ready, and if not, why.

use mast_base::sync::lock;
use std::{
    collections::BTreeMap,
    fmt::Write,
    sync::{Arc, Mutex},
};

/// The state of one component.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Condition {
    Ready,
    /// Ready, but with the given problem.
    Troubled(String),
    /// Not ready, for the given reason.
    NotReady(String),
}

/// The state of all components. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Health {
    components: Arc<Mutex<BTreeMap<String, Condition>>>,
}

/// One component's handle.
#[derive(Debug, Clone)]
pub struct Component {
    name: String,
    health: Health,
}

impl Health {
    /// Adds a component, which is not ready until it says so.
    pub fn register(&self, name: &str) -> Component {
        let component = Component { name: name.to_owned(), health: self.clone() };
        component.not_ready("starting");
        component
    }

    /// A snapshot that omits the components with these names.
    pub fn without(&self, names: &[&str]) -> Health {
        let mut components = lock(&self.components).clone();
        components.retain(|name, _| !names.contains(&name.as_str()));
        Health { components: Arc::new(Mutex::new(components)) }
    }

    /// Whether all components are ready.
    pub fn is_ready(&self) -> bool {
        !lock(&self.components).values().any(|c| matches!(c, Condition::NotReady(_)))
    }

    /// One line for each component that has a problem.
    pub fn problems(&self) -> Vec<String> {
        let components = lock(&self.components);
        let line = |(name, condition): (&String, &Condition)| match condition {
            Condition::Ready => None,
            Condition::Troubled(why) | Condition::NotReady(why) => Some(format!("{name}: {why}")),
        };
        components.iter().filter_map(line).collect()
    }

    /// One line for each component.
    pub fn report(&self) -> String {
        let mut out = String::new();
        for (name, condition) in lock(&self.components).iter() {
            let line = match condition {
                Condition::Ready => writeln!(out, "{name}: ready"),
                Condition::Troubled(why) => writeln!(out, "{name}: ready, but {why}"),
                Condition::NotReady(why) => writeln!(out, "{name}: not ready: {why}"),
            };
            debug_assert!(line.is_ok(), "writing to a string cannot fail");
        }
        out
    }
}

impl Component {
    pub fn ready(&self) {
        lock(&self.health.components).insert(self.name.clone(), Condition::Ready);
    }

    pub fn troubled(&self, why: &str) {
        lock(&self.health.components).insert(self.name.clone(), Condition::Troubled(why.to_owned()));
    }

    pub fn not_ready(&self, why: &str) {
        lock(&self.health.components).insert(self.name.clone(), Condition::NotReady(why.to_owned()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_broker_is_ready_only_if_every_component_is() {
        let health = Health::default();
        assert!(health.is_ready());
        let (store, listeners) = (health.register("store"), health.register("listeners"));
        assert!(!health.is_ready());
        store.ready();
        listeners.ready();
        assert!(health.is_ready());
        store.troubled("the log is full");
        assert!(health.is_ready());
        assert_eq!(health.problems(), ["store: the log is full"]);
        store.not_ready("the disk is full");
        assert_eq!(health.report(), "listeners: ready\nstore: not ready: the disk is full\n");
    }
}
