//! The simulated authorization service. It decides randomly and out of order, and allows everything once faults are over.

use crate::interventions::TENANT;
use crate::interventions::service::Response;
use crate::scenario::operated::ServiceSpec;
use crate::world::World;
use crate::world::event::Event;
use mast_core::conn::service::{Decision, ServiceRequest};
use mast_core::ids::{ConnId, OpId};
use mast_core::shard::input::Input;

impl World {
    pub(super) fn use_service(&mut self, spec: ServiceSpec) {
        self.operator.service = Some(spec);
        self.operator.service_revision += 1;
        let applied = self.send_policies();
        self.tracker.interventions.service.changed(applied);
    }

    pub(in crate::world) fn query_service(
        &mut self,
        shard: u16,
        op: OpId,
        conn: ConnId,
        request: Box<ServiceRequest>,
    ) {
        let Some(spec) = self.operator.service else {
            return self.fail("authorization service", "a shard asked a service that does not exist");
        };
        let at = self.now + self.operator.service_draw.delay(spec.delay_ms * 1000);
        self.schedule(at, Event::Decide { life: self.life_of(shard), shard, op, conn, request });
    }

    pub(in crate::world) fn decide(&mut self, shard: u16, op: OpId, conn: ConnId, request: ServiceRequest) {
        let Some(spec) = self.operator.service else { return };
        // A group's first member has to get in, or nobody would drain its backlog before the final checks.
        let is_needed = request.operation.is_subscribe
            && self.scenario.groups().any(|group| *request.client_id == format!("{group}-0"));
        let may_refuse = !self.faults_over && !is_needed;
        let draw = &mut self.operator.service_draw;
        let decision = if may_refuse && draw.chance(spec.failed_percent) {
            self.marks.hit("the authorization service failed");
            Decision::Failed
        } else if may_refuse && draw.chance(spec.denied_percent) {
            self.marks.hit("the authorization service denied an operation");
            Decision::Denied
        } else {
            self.marks.hit("the authorization service allowed an operation");
            Decision::Allowed
        };
        self.remark(format!("{decision:?}: {} {:?}", request.client_id, request.operation));
        if let Some(link) = self.link_of(shard, conn) {
            let client = self.links[link].client;
            let own = &self.clients[client].spec;
            if own.tenant != TENANT || *own.name != *request.client_id {
                self.fail("authorization service", &format!("client {client} caused {request:?}"));
            }
            let valid_until = self.now + spec.cache_ttl_ms * 1000;
            let response = Response { client, link, operation: request.operation, decision, valid_until };
            self.tracker.interventions.service.responded(response);
        }
        self.feed(shard, Input::Decided { op, decision });
    }
}
