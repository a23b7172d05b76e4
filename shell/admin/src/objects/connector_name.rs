//! The name that identifies a connector in the whole broker.

use mast_connector::Target;
use serde::{Deserialize, Serialize};

/// A connector's name with its tenant. Edges exchange it as the pair `[tenant, name]`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "(String, String)", into = "(String, String)")]
pub struct ConnectorName {
    pub tenant: String,
    /// Unique within the tenant.
    pub name: String,
}

impl ConnectorName {
    pub fn new(tenant: &str, name: &str) -> ConnectorName {
        ConnectorName { tenant: tenant.to_owned(), name: name.to_owned() }
    }

    pub fn of(target: &Target) -> ConnectorName {
        ConnectorName::new(&target.tenant, &target.connector.name)
    }

    pub fn is(&self, tenant: &str, name: &str) -> bool {
        self.tenant == tenant && self.name == name
    }
}

impl From<(String, String)> for ConnectorName {
    fn from((tenant, name): (String, String)) -> ConnectorName {
        ConnectorName { tenant, name }
    }
}

impl From<ConnectorName> for (String, String) {
    fn from(connector: ConnectorName) -> (String, String) {
        (connector.tenant, connector.name)
    }
}

#[cfg(test)]
mod tests {
    use super::ConnectorName;
    use serde_json::json;

    #[test]
    fn edges_exchange_a_name_as_a_pair() {
        let name = ConnectorName::new("acme", "db");
        assert_eq!(json!(name), json!(["acme", "db"]));
        let received: ConnectorName = serde_json::from_value(json!(["acme", "db"])).expect("a pair");
        assert_eq!(received, name);
    }
}
