//! The stored form of services, and of their groups in each tenant. See docs/services.md.

use mast_base::model::declared::GroupObject;
use mast_base::model::records::Object;
use mast_config::given::Settings;
use mast_config::kind::{show_size, show_time};
use mast_config::selector::Selector;
use mast_config::service::Service;
use mast_core::connector::relay::Grants;
use mast_core::declared::service_group;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::time::Duration;

pub use mast_jobs::service_groups::Phase;

#[derive(Serialize, Deserialize)]
#[serde(remote = "Selector")]
struct StoredSelector {
    tenants: Vec<String>,
    plans: Vec<String>,
}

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
pub struct ServiceGroupObject {
    pub tenant: String,
    pub service: String,
    pub filter: String,
    pub phase: Phase,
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
