//! Holds the requests that a limit cannot decide while a starting edge loads its offline sessions, because those are not
//! counted yet. They are a CONNECT that creates a persistent session and a SUBSCRIBE with a new filter, and only if the tenant
//! has such a limit. Connectors never wait, because they would miss the messages of the clients that are already connected.

use crate::conn::handshake::Admission;
use crate::context::Context;
use crate::ids::{ConnId, TenantId};
use crate::quota::Quotas;
use crate::tenant::limits::Row;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::cmp::Reverse;

#[derive(Debug)]
struct HeldConnect {
    /// Increases with each arrival.
    order: u64,
    admission: Box<Admission>,
}

/// At most one request for each open connection.
#[derive(Debug, Default)]
pub(super) struct HeldRequests {
    connects: BTreeMap<ConnId, HeldConnect>,
    subscribes: BTreeSet<ConnId>,
}

crate::field::fields! {
    HeldConnect { order, admission }
    HeldRequests { connects, subscribes }
}

impl HeldRequests {
    pub fn forget(&mut self, id: ConnId) {
        self.connects.remove(&id);
        self.subscribes.remove(&id);
    }
}

impl Quotas {
    pub(crate) fn begin_loading(&mut self) {
        self.loading.get_or_insert_default();
    }

    /// Repeats the held requests.
    pub(crate) fn end_loading(&mut self, cx: &mut Context) {
        let Some(held) = self.loading.take() else { return };
        let mut connects = Vec::from_iter(held.connects);
        // The shard takes them from the end.
        connects.sort_by_key(|(_, connect)| Reverse(connect.order));
        cx.readmit.extend(connects.into_iter().map(|(id, connect)| (id, connect.admission)));
        for id in held.subscribes {
            if let Some(conn) = cx.clients.conn(id) {
                conn.quota_mut().loading_ended();
                cx.resumable.push(id);
            }
        }
    }

    /// Whether a request for one more unit of `row` has to wait.
    pub(super) fn awaits_loading(&self, tenant: TenantId, row: Row) -> bool {
        self.loading.is_some() && self.limit(tenant, row).is_some_and(|limit| !limit.observe)
    }

    pub(super) fn hold_connect(&mut self, cx: &mut Context, id: ConnId, admission: &Admission) {
        let Some(held) = &mut self.loading else { return };
        let connect = HeldConnect { order: cx.new_token(), admission: Box::new(admission.clone()) };
        held.connects.insert(id, connect);
    }

    pub(super) fn hold_subscribe(&mut self, cx: &mut Context, id: ConnId) {
        let Some(held) = &mut self.loading else { return };
        held.subscribes.insert(id);
        if let Some(conn) = cx.clients.conn(id) {
            conn.quota_mut().wait_for_loading();
        }
    }
}
