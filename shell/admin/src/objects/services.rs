//! The stored form of services, and of their groups in each tenant. See docs/services.md.

use super::shared_connectors::StoredSelector;
use mast_base::model::declared::GroupObject;
use mast_base::model::records::Object;
use mast_config::given::Settings;
use mast_config::kind::{show_size, show_time};
use mast_config::selector::Selector;
use mast_config::service::Service;
use mast_core::connector::relay::Grants;
use mast_core::declared::service_group;
use mast_jobs::file_versions::FileVersions;
use mast_jobs::gaps::Gaps;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::time::Duration;

pub use mast_jobs::membership::Phase;

/// A service. One of the configuration file is stored too, so that its backlog outlives a mistake in that file.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ServiceObject {
    pub name: String,
    #[serde(with = "StoredSelector")]
    pub selector: Selector,
    pub topics: Vec<String>,
    pub subscribe: Vec<String>,
    pub publish: Vec<String>,
    pub order: String,
    pub max_messages: u64,
    pub max_bytes: u64,
    pub ack_timeout_ms: u64,
    /// The SHA-256 of its secret. That of the configuration file is not stored, so it ends when it leaves the file.
    pub digest: Option<String>,
    /// For a service of the configuration file, in a cluster.
    #[serde(default, skip_serializing_if = "FileVersions::is_empty")]
    pub file_versions: FileVersions,
}

impl ServiceObject {
    pub fn new(name: &str, Service { selector, keys }: Service, digest: Option<String>) -> ServiceObject {
        ServiceObject {
            name: name.to_owned(),
            selector,
            topics: keys.topics,
            subscribe: keys.subscribe,
            publish: keys.publish,
            order: keys.order,
            max_messages: keys.max_messages,
            max_bytes: keys.max_size,
            ack_timeout_ms: keys.ack_timeout.as_millis() as u64,
            digest,
            file_versions: FileVersions::default(),
        }
    }

    /// The keys of `[service.<name>]`, except those for the secret.
    pub fn settings(&self) -> Settings {
        let settings = [
            ("tenants", json!(self.selector.tenants)),
            ("plans", json!(self.selector.plans)),
            ("topics", json!(self.topics)),
            ("subscribe", json!(self.subscribe)),
            ("publish", json!(self.publish)),
            ("order", json!(self.order)),
            ("max_messages", json!(self.max_messages)),
            ("max_size", json!(show_size(self.max_bytes))),
            ("ack_timeout", json!(show_time(Duration::from_millis(self.ack_timeout_ms)))),
        ];
        settings.into_iter().map(|(key, value)| (key.to_owned(), value)).collect()
    }

    pub fn grants(&self) -> Grants {
        Grants {
            topics: self.topics.clone(),
            subscribe: self.subscribe.clone(),
            publish: self.publish.clone(),
        }
    }

    /// The declaration of one of its groups.
    pub(crate) fn group(&self, tenant: &str, filter: &str) -> GroupObject {
        GroupObject {
            tenant: tenant.to_owned(),
            name: service_group(&self.name, filter),
            filter: filter.to_owned(),
            order: self.order.clone(),
            single_active: false,
            max_messages: self.max_messages,
            max_bytes: self.max_bytes,
            // The relay applies the timeout, because a group would count the time for which other tenants have their turn.
            ack_timeout_ms: u64::MAX,
        }
    }
}

impl Object for ServiceObject {
    const KIND: &'static str = "service";

    fn name(&self) -> Vec<String> {
        vec![self.name.clone()]
    }

    fn tenant(&self) -> Option<&str> {
        None
    }

    /// The start of the digest shows when the secret was replaced.
    fn shown(&self) -> Value {
        let fingerprint = self.digest.as_deref().and_then(|digest| digest.get(..8));
        json!({ "name": self.name, "settings": self.settings(), "fingerprint": fingerprint })
    }
}

/// A tenant's group for one filter of a service's `topics`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredGroup", into = "StoredGroup")]
pub struct ServiceGroupObject {
    pub tenant: String,
    pub service: String,
    pub filter: String,
    pub phase: Phase,
    /// The number of the change with which it last started to join.
    pub joined: u64,
    pub gaps: Gaps,
}

/// Release 0.1.5 refuses a leaving phase in `phase`, so that has a field of its own.
#[derive(Serialize, Deserialize)]
struct StoredGroup {
    tenant: String,
    service: String,
    filter: String,
    phase: Phase,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    leaving: Option<Phase>,
    #[serde(default)]
    joined: u64,
    #[serde(default, skip_serializing_if = "Gaps::is_empty")]
    gaps: Gaps,
}

impl From<StoredGroup> for ServiceGroupObject {
    fn from(StoredGroup { tenant, service, filter, phase, leaving, joined, gaps }: StoredGroup) -> Self {
        ServiceGroupObject { tenant, service, filter, phase: leaving.unwrap_or(phase), joined, gaps }
    }
}

impl From<ServiceGroupObject> for StoredGroup {
    fn from(ServiceGroupObject { tenant, service, filter, phase, joined, gaps }: ServiceGroupObject) -> Self {
        let leaving = phase.is_leaving().then_some(phase);
        let phase = if phase.is_leaving() { Phase::Active } else { phase };
        StoredGroup { tenant, service, filter, phase, leaving, joined, gaps }
    }
}

impl Object for ServiceGroupObject {
    const KIND: &'static str = "service_group";

    fn name(&self) -> Vec<String> {
        vec![self.tenant.clone(), self.service.clone(), self.filter.clone()]
    }

    fn tenant(&self) -> Option<&str> {
        Some(&self.tenant)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_draining_group_is_stored_with_a_phase_that_earlier_releases_read() {
        let earlier = json!({ "tenant": "acme", "service": "backend", "filter": "t/#", "phase": "active" });
        let group: ServiceGroupObject = serde_json::from_value(earlier).expect("a record of 0.1.5");
        let draining = ServiceGroupObject { phase: Phase::Draining, ..group };
        let stored = json!(draining);
        assert_eq!(stored["phase"], "active");
        assert_eq!(serde_json::from_value::<ServiceGroupObject>(stored).expect("a record"), draining);
    }
}
