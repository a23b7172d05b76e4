//! Tenants that have data in a single node's store, but were missing from the configuration at startup.
//!
//! Shards load sessions and retained messages only at startup, so such a tenant cannot be served before a restart. It is
//! registered as closed, which reserves its name and lets a backup or a deletion reach its data. A cluster reads its store on
//! demand, and has no unloaded tenants.

use crate::Admin;
use crate::node::removed_tenants;
use mast_base::model::problem::Problem;
use mast_base::task;
use mast_core::ids::{SessionUid, TenantId};
use mast_core::message::{Message, MessageParts, QoS};
use mast_core::store::port::{Append, Write};
use mast_core::store::portions::topic_groups;
use mast_core::store::position::Partition;
use mast_runtime::store_handle::StoreHandle;
use std::io;

/// The error for a request that needs an unloaded tenant.
pub fn problem(name: &str) -> Problem {
    let message = format!(
        "the tenant {name} has stored data but is not served, because it was missing from the configuration at startup"
    );
    let hint = format!(
        "to use the data, put [tenant.{name}] into the configuration file and restart; to delete the data, leave the \
         tenant out of the file and run `mast tenant delete {name}`"
    );
    Problem::new(409, "unloaded", message, hint)
}

/// A warning for each unloaded or removed tenant.
pub fn warnings(admin: &Admin) -> Vec<String> {
    let problems = admin.control.unloaded_tenants().into_iter().map(|(_, name)| problem(&name));
    let removed = removed_tenants::names(admin);
    let problems = problems.chain(removed.iter().map(|name| removed_tenants::problem(name)));
    problems.map(|problem| format!("{}; {}", problem.message, problem.hint)).collect()
}

/// Deletes the retained messages of an unloaded tenant, which no shard knows.
pub(crate) async fn delete_retained(admin: &Admin, tenant: TenantId) -> Result<(), Problem> {
    let store = admin.control.store().clone();
    let read = task::spawn_blocking(move || retained_topics(&store, tenant)).await;
    let topics = read.map_err(|_| Problem::slow())?.map_err(|error| Problem {
        message: format!("failed to list the retained messages: {error}"),
        ..Problem::slow()
    })?;
    for topics in topic_groups(topics.into_iter()) {
        let writes = Vec::from_iter(topics.iter().map(|topic| retained_deletion(tenant, topic)));
        admin.commit_raw(writes).await?;
    }
    Ok(())
}

/// Blocks on the disk.
fn retained_topics(store: &StoreHandle, tenant: TenantId) -> io::Result<Vec<String>> {
    let mut topics = Vec::new();
    store.export().begin()?;
    store.export().retained(tenant, &mut |(_, message)| {
        topics.push(message.topic().to_owned());
        Ok(())
    })?;
    Ok(topics)
}

fn retained_deletion(tenant: TenantId, topic: &str) -> Write {
    let message = Message::new(&MessageParts {
        tenant,
        qos: QoS::AtMostOnce,
        retain: true,
        expires: None,
        publisher: SessionUid(0),
        topic,
        props: &[],
        payload: &[],
    });
    Write::Append(Append { message, partition: Partition(0), log: false, retain: true, spill: None })
}
