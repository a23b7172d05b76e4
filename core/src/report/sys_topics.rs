//! Each tenant's `$SYS/broker/…` topics, under Mosquitto's common names. Every shard reports its counters to
//! the tenant's home shard, which publishes the sums as retained messages. These are not stored, so a restart
//! does not bring back stale values.

use crate::clients::Clients;
use crate::context::Context;
use crate::ids::{ShardIx, TenantId};
use crate::message::Message;
use crate::peer::PeerMsg;
use crate::store::position::{EMBEDDED, Seq};
use crate::sys::TenantCounters;
use crate::tenant::mount::{Content, Mount, MountedMessage};
use crate::tenant_state::{Retained, Tenants};
use crate::time::Mono;
use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

/// Sends this shard's counters to the home shards, which publish the latest values that they have received.
pub(crate) fn publish_sys(cx: &mut Context) {
    gather_counters(&mut cx.clients, &mut cx.tenants);
    let tenants: Vec<TenantId> = cx.tenancy.registry.ids().collect();
    for id in tenants {
        let Some(counters) = cx.tenants.state_mut(id).map(|t| t.counters.clone()) else { continue };
        let home = cx.home(id);
        cx.send(home, PeerMsg::SysReport { tenant: id, counters: Box::new(counters) });
    }
}

/// Records a shard's counters on the tenant's home shard. Returns the `$SYS` messages that have changed.
pub(crate) fn sys_report(
    cx: &mut Context,
    from: ShardIx,
    id: TenantId,
    counters: TenantCounters,
    started: Mono,
) -> Vec<Arc<Message>> {
    let (me, uptime_ms) = (cx.me, cx.clients.now.mono.micros_since(started) / 1000);
    let Some(tenant) = cx.tenants.state_mut(id) else { return Vec::new() };
    tenant.sys.report(from, counters);
    if from != me {
        return Vec::new();
    }
    tenant
        .sys
        .sample(uptime_ms)
        .into_iter()
        .filter_map(|(name, value)| retain_if_changed(&mut cx.tenants, id, &name, &value))
        .collect()
}

/// Updates the tenants' counters that are not maintained per packet.
fn gather_counters(clients: &mut Clients, tenants: &mut Tenants) {
    tenants.update_all(|id, tenant| {
        (tenant.counters.stored, tenant.counters.stored_bytes) = tenant.retained_usage();
        let (counters, usage) = (&mut tenant.counters, &tenant.usage);
        counters.dropped = clients.drops.of(id).map_or(0, |drops| drops.sum());

        (counters.inflight, counters.shared_groups) = (0, usage.shared_groups);
    });
    for conn in clients.conns.iter_mut().flatten() {
        let Some(tenant) = tenants.get_mut(conn.tenant().0 as usize) else { continue };
        conn.traffic_mut().move_to(&mut tenant.counters);
        let session = clients.sessions.connected(conn.session());
        if let Some(session) = session.filter(|session| session.conn() == Some(conn.id())) {
            tenant.counters.inflight += session.window().inflight().len() as u64;
            tenant.counters.stored += session.feed().pending().len() as u64;
            tenant.counters.stored_bytes += session.feed().pending_bytes() as u64;
        }
    }
}

fn retain_if_changed(tenants: &mut Tenants, id: TenantId, name: &str, value: &str) -> Option<Arc<Message>> {
    let mut topic = String::from("$SYS/broker/");
    topic.push_str(name);
    let tenant = tenants.state_mut(id)?;
    let same = tenant
        .retained
        .get(&topic)
        .and_then(|r| r.message.as_ref())
        .is_some_and(|known| known.payload() == value.as_bytes());
    if same {
        return None;
    }
    let message =
        MountedMessage::new(Mount::new(id).mount(&topic), Content::retained(value.as_bytes())).to_shared();
    let retained = Retained::new(EMBEDDED, Seq(0), &message);
    tenant.set_retained(&topic, retained);
    Some(message)
}
