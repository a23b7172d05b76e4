//! Turns receipts on in a scenario. By convention, that is the case if it has a client with the name [`MARKER`].

use super::{ClientSpec, Op, Role, Scenario, TimedOp};
use mast_core::policy::TenantPolicy;

const MARKER: &str = "has-receipts";

impl Scenario {
    /// The same scenario with receipts in tenant 0. Every MQTT 5 publish asks for one, with its UID as the receipt ID.
    #[must_use]
    pub fn with_receipts(mut self) -> Scenario {
        let clients = &mut self.topology.clients;
        let Some(observer) = clients.iter().find(|spec| spec.role == Role::Observer && spec.tenant == 0)
        else {
            return self;
        };
        clients.push(ClientSpec { name: MARKER.to_owned(), role: Role::Any, ..observer.clone() });
        let connect = Op::Connect { clean: true, will: None };
        self.ops.insert(0, TimedOp { at_ms: 0, client: clients.len() - 1, op: connect });
        self
    }

    pub(crate) fn declare_receipts(&self, policy: &mut TenantPolicy) {
        if has_receipts(&self.topology.clients) {
            policy.receipts = true;
        }
    }
}

pub(crate) fn has_receipts(clients: &[ClientSpec]) -> bool {
    clients.iter().any(|spec| spec.name == MARKER)
}
