//! `$SYS/broker/…` per tenant, with Mosquitto's common names. Every shard reports its counters to the
//! tenant's home shard, which publishes the sums as retained messages of that tenant. They live in memory
//! alone: no restart should bring back yesterday's load.

use crate::ids::{SessionUid, ShardIx, TenantId};
use crate::message::{Message, MessageParts, QoS};
use crate::session::outgoing::Outgoing;
use crate::shard::peer::PeerMsg;
use crate::shard::tenants::Retained;
use crate::shard::{EMBEDDED, Shard};
use crate::store::position::Seq;
use crate::sys::TenantCounters;
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

impl Shard {
    /// Reports to the home shards; home shards publish what they last heard.
    pub(crate) fn publish_sys(&mut self) {
        self.gather_counters();
        let tenants: Vec<TenantId> = self.tenancy.registry.ids().collect();
        for id in tenants {
            let Some(counters) = self.tenant(id).map(|t| t.counters.clone()) else { continue };
            let home = self.home(id);
            self.send(home, PeerMsg::SysReport { tenant: id, counters: Box::new(counters) });
        }
    }

    /// A shard's counters of a tenant whose home is here.
    pub(crate) fn sys_report(&mut self, from: ShardIx, id: TenantId, counters: TenantCounters) {
        let (me, uptime_ms) = (self.me, self.plane.now.mono.micros_since(self.started) / 1000);
        let Some(tenant) = self.tenant(id) else { return };
        tenant.sys.report(from, counters);
        if from == me {
            for (name, value) in tenant.sys.sample(uptime_ms) {
                self.publish_sys_value(id, &name, &value);
            }
        }
    }

    /// Updates the tenants' counters that are not maintained per packet.
    fn gather_counters(&mut self) {
        for (id, tenant) in (0..).map(TenantId).zip(&mut self.tenants) {
            let (counters, usage) = (&mut tenant.counters, &tenant.usage);
            counters.dropped = self.plane.drops.of(id).map_or(0, |drops| drops.totals().sum());
            (counters.stored, counters.stored_bytes) = (usage.retained_messages, usage.retained_bytes);
            (counters.inflight, counters.shared_groups) = (0, usage.shared_groups);
        }
        for conn in self.plane.conns.iter_mut().flatten() {
            let Some(tenant) = self.tenants.get_mut(conn.mount.tenant().0 as usize) else { continue };
            conn.traffic.move_to(&mut tenant.counters);
            let session = self.plane.sessions.get(conn.session.idx, conn.session.generation);
            if let Some(session) = session.filter(|session| session.conn == Some(conn.id)) {
                tenant.counters.inflight += session.out.inflight.len() as u64;
                tenant.counters.stored += session.feed.pending.len() as u64;
                tenant.counters.stored_bytes += session.feed.pending_bytes as u64;
            }
        }
    }

    fn publish_sys_value(&mut self, id: TenantId, name: &str, value: &str) {
        let mut topic = String::from("$SYS/broker/");
        topic.push_str(name);
        let Some(tenant) = self.tenant(id) else { return };
        let same = tenant.retained.get(&topic).is_some_and(|r| r.message.payload() == value.as_bytes());
        if same {
            return;
        }
        let message = Message::new(&MessageParts {
            tenant: id,
            qos: QoS::AtMostOnce,
            retain: true,
            expires: None,
            publisher: SessionUid(0),
            topic: &topic,
            props: &[],
            payload: value.as_bytes(),
        });
        let retained =
            Retained { partition: EMBEDDED, seq: Seq(0), message: alloc::sync::Arc::clone(&message) };
        tenant.set_retained(&topic, retained);
        // Each node publishes its own figures to its own clients.
        self.route_on_node(&mut Outgoing::shared(&message, None));
    }
}
