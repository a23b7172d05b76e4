//! Follows the tenants that other edges create and delete.

use super::tenant_deletion::{self, finish_late};
use crate::Admin;
use mast_base::model::records::TenantObject;
use mast_base::sync::lock;
use mast_base::task;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Processes announced records as they arrive. Never returns.
///
/// New tenants are registered here, without the change lock: the store's feed waits for a tenant before it delivers
/// that tenant's messages, and the holder of the lock may be waiting for the store.
pub async fn receive_changes(admin: Arc<Admin>) {
    loop {
        admin.pending.has_records.notified().await;
        let received = admin.pending.received.load(Ordering::Relaxed);
        admin.process_announced(None);
        for id in std::mem::take(&mut *lock(&admin.pending.unfinished_deletions)) {
            task::spawn(finish_late(Arc::clone(&admin), id));
        }
        let names = std::mem::take(&mut *lock(&admin.pending.tenants));
        let (ending, new): (Vec<TenantObject>, Vec<TenantObject>) = {
            let state = admin.state();
            let tenants = names.iter().filter_map(|name| Some(&state.get::<TenantObject>(&[name])?.value));
            let tenants =
                tenants.filter(|tenant| tenant.ending || admin.control.tenant(&tenant.name).is_none());
            tenants.cloned().partition(|tenant| tenant.ending)
        };
        lock(&admin.pending.tenants).extend(ending.iter().map(|tenant| tenant.name.clone()));
        ending.into_iter().for_each(|tenant| tenant_deletion::start(&admin, tenant.name));
        // `apply_changes` sees no deletion if the name is already in use again.
        let freed_names = std::mem::take(&mut *lock(&admin.pending.freed_names));
        for name in freed_names {
            admin.forget_tenant(&name);
        }
        if !new.is_empty() {
            let names: Vec<&str> = new.iter().map(|tenant| tenant.name.as_str()).collect();
            admin.open_new_tenants(&names);
            for name in names {
                admin.requeue_objects_of(name);
            }
        }
        admin.pending.processed.send_replace(received);
    }
}
