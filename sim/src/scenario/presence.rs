//! Turns presence on in a scenario. By convention, that is the case if it has a client with the name [`MARKER`].

use super::{ClientSpec, Op, Role, Scenario, TimedOp};
use mast_core::policy::TenantPolicy;

const MARKER: &str = "shows-presence";

impl Scenario {
    /// The same scenario with presence in tenant 0. It has no limits that would refuse the messages.
    #[must_use]
    pub fn with_presence(mut self) -> Scenario {
        let clients = &mut self.topology.clients;
        let Some(observer) = clients.iter().find(|spec| spec.role == Role::Observer && spec.tenant == 0)
        else {
            return self;
        };
        clients.push(ClientSpec { name: MARKER.to_owned(), role: Role::Any, ..observer.clone() });
        self.ops.insert(
            0,
            TimedOp { at_ms: 0, client: clients.len() - 1, op: Op::Connect { clean: true, will: None } },
        );
        self.limits.clear();
        if let Some(knobs) = &mut self.joint {
            (knobs.tenant_bytes, knobs.max_bytes) = (u64::MAX, 8 << 30);
        }
        self
    }

    pub(crate) fn shows_presence(&self) -> bool {
        self.topology.clients.iter().any(|spec| spec.name == MARKER)
    }

    pub(crate) fn declare_presence(&self, policy: &mut TenantPolicy) {
        if self.shows_presence() {
            policy.presence = true;
        }
    }
}
