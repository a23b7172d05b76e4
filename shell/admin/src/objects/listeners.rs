//! The stored form of a listener that was created through the API.

use super::listener_tls::{ListenerTls, public_part};
use mast_base::model::records::Object;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// A listener's protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum ListenerKind {
    Mqtt,
    /// MQTT over WebSocket, at any path.
    Ws,
}

/// A listener.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ListenerObject {
    pub name: String,
    pub kind: ListenerKind,
    /// IP addresses.
    pub bind: Vec<String>,
    #[schema(minimum = 1)]
    pub port: u16,
    #[serde(default)]
    pub tls: Option<ListenerTls>,
    /// The tenant of all its clients. If absent, a client's credentials select the tenant, or the default tenant
    /// applies.
    #[serde(default)]
    pub tenant: Option<String>,
    #[serde(default)]
    pub allow_anonymous: bool,
    /// The authenticators, in evaluation order: `certificate`, `jwt`, `password`, `http`. Empty means all.
    #[serde(default)]
    pub authenticators: Vec<String>,
    /// The most connections; 0 means no limit for this listener.
    #[serde(default)]
    pub max_connections: usize,
}

impl Object for ListenerObject {
    const KIND: &'static str = "listener";

    fn name(&self) -> Vec<String> {
        vec![self.name.clone()]
    }

    fn tenant(&self) -> Option<&str> {
        self.tenant.as_deref()
    }

    fn shown(&self) -> Value {
        let mut value = serde_json::to_value(self).unwrap_or_default();
        if let Some(tls) = value["tls"].as_object_mut() {
            tls.remove("key_pem");
            if let Some(Value::String(chain)) = tls.get_mut("cert_pem") {
                *chain = public_part(chain);
            }
        }
        value
    }
}
