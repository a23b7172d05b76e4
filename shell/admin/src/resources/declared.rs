//! Creates, changes and applies declared groups and streams. Those of the configuration file are stored like any other,
//! because a stream's identity and a group's backlog must outlive a mistake in that file.

use crate::changes::reconcile::{Cause, Resource};
use crate::node::internal_client::{ClientError, InternalClient, identity};
use crate::objects::plans::PlanObject;
use crate::state::{Kind, State};
use crate::{Admin, SELF};
use futures_util::future::join_all;
use mast_base::model::declared::{GroupObject, StreamObject};
use mast_base::model::problem::Problem;
use mast_base::ticks::until_tick;
use mast_config::Config;
use mast_config::declared::DeclarationSpec;
use mast_config::given::Settings;
use mast_core::codec::{Connect, Packet, Property, PropsBuf, Version};
use mast_core::declared::anchor_id;
use mast_core::identity::ClientType;
use mast_core::ids::TenantId;
use mast_runtime::accept::local;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// How often the shards learn of evicted history.
const EVICTION_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How often storing the file's declarations is tried if other edges do the same.
const MAX_ATTEMPTS: usize = 3;
/// Stands for the tenant of a plan's stream or group.
pub const ANY_TENANT: &str = "plan";
/// The anchors that are restored at once, so that they share the store's syncs.
const ANCHORS_PER_STEP: usize = 32;

/// What groups and streams have in common in a running broker.
pub trait Declaration: DeclarationSpec + Kind + PartialEq + Send + Sync + 'static {
    fn of_file(config: &Config) -> &[Self];
    /// The settings of those that a plan declares, by name.
    fn of_plan(plan: &PlanObject) -> &BTreeMap<String, Settings>;
    /// Refuses settings that this broker's store cannot honour.
    fn check_store(&self, admin: &Admin, former: Option<&Self>) -> Result<(), Problem>;
    /// Sets the fields that are not settings.
    fn complete(self, admin: &Admin, former: Option<&Self>) -> Result<Self, Problem>;
    /// Makes a stored object collect messages.
    fn start(&self, admin: &Admin) -> impl Future<Output = Result<(), Problem>> + Send;
    /// Undoes [`Declaration::start`] after the object was deleted.
    fn stop(admin: &Admin, tenant: TenantId, name: &str) -> impl Future<Output = Result<(), Problem>> + Send;

    fn is_of_file(config: &Config, name: &[String]) -> bool {
        Self::of_file(config).iter().any(|own| own.name() == name)
    }

    /// Those that a plan declares, with a placeholder as their tenant.
    fn templates(plan: &PlanObject) -> Vec<Self> {
        let all = Self::of_plan(plan).iter();
        all.filter_map(|(name, settings)| Self::parse(ANY_TENANT, name, settings).ok()).collect()
    }
}

impl Declaration for GroupObject {
    fn of_file(config: &Config) -> &[Self] {
        &config.declared.groups
    }

    fn of_plan(plan: &PlanObject) -> &BTreeMap<String, Settings> {
        &plan.groups
    }

    fn check_store(&self, admin: &Admin, former: Option<&Self>) -> Result<(), Problem> {
        super::group_order::check_group(admin, self, former)
    }

    fn complete(self, _: &Admin, _: Option<&Self>) -> Result<Self, Problem> {
        Ok(self)
    }

    async fn start(&self, admin: &Admin) -> Result<(), Problem> {
        let tenant = admin.control.tenant(&self.tenant).ok_or_else(|| Problem::missing("tenant"))?;
        create_anchor(admin, tenant, self).await.map_err(|error| match error {
            ClientError::Refused(_) => {
                let hint =
                    "check the node rules, and the tenant's limits on sessions, subscriptions and groups";
                Problem::new(409, "not_started", format!("the group cannot subscribe: {error}"), hint)
            }
            _ => Problem::new(
                503,
                "slow",
                format!("the group has not subscribed yet: {error}"),
                "repeat the request",
            ),
        })
    }

    async fn stop(admin: &Admin, tenant: TenantId, name: &str) -> Result<(), Problem> {
        discard_anchor(admin, tenant, name).await
    }
}

impl Declaration for StreamObject {
    fn of_file(config: &Config) -> &[Self] {
        &config.declared.streams
    }

    fn of_plan(plan: &PlanObject) -> &BTreeMap<String, Settings> {
        &plan.streams
    }

    fn check_store(&self, _: &Admin, _: Option<&Self>) -> Result<(), Problem> {
        Ok(())
    }

    fn complete(mut self, admin: &Admin, former: Option<&Self>) -> Result<Self, Problem> {
        if let Some(StreamObject {
            id,
            created,
            starts_after,
            restored,
            evicted,
            gap_before,
            created_after,
            ..
        }) = former.cloned()
        {
            self.id = id;
            self.created = created;
            self.starts_after = starts_after;
            self.restored = restored;
            self.evicted = evicted;
            self.gap_before = gap_before;
            self.created_after = created_after;
            return Ok(self);
        }
        let id = format!("{:016x}", mast_base::entropy::entropy().map_err(|_| Problem::no_random())?);
        self.id = id;
        self.created = admin.now();
        self.created_after = admin.control.store().embedded_head();
        Ok(self)
    }

    async fn start(&self, _: &Admin) -> Result<(), Problem> {
        Ok(())
    }

    async fn stop(_: &Admin, _: TenantId, _: &str) -> Result<(), Problem> {
        Ok(())
    }
}

impl Resource for GroupObject {
    async fn reconcile(admin: &Arc<Admin>, _: Cause<'_>) -> Result<(), Problem> {
        admin.apply_tenant_policies().await
    }
}

impl Resource for StreamObject {
    async fn reconcile(admin: &Arc<Admin>, cause: Cause<'_>) -> Result<(), Problem> {
        match cause {
            Cause::Startup => {
                let streams = all_streams(&admin.state());
                admin.control.store().set_streams(&streams);
                admin.shard_config.note_streams_changed();
            }
            Cause::Local(_) | Cause::Remote(_) => {
                let tenants = cause.changed::<Self>().into_iter().filter_map(|name| name.into_iter().next());
                BTreeSet::from_iter(tenants).iter().for_each(|tenant| apply_streams_of(admin, tenant));
            }
            Cause::TenantDeleted(tenant) => apply_streams_of(admin, tenant),
            Cause::Ready | Cause::Reload => {}
        }
        admin.apply_tenant_policies().await
    }
}

/// Passes a tenant's streams to the store.
pub(super) fn apply_streams_of(admin: &Admin, tenant: &str) {
    let streams =
        Vec::from_iter(admin.state().of_tenant::<StreamObject>(tenant).map(|stored| stored.value.clone()));
    admin.control.store().set_streams_of(tenant, &streams);
    admin.shard_config.note_streams_changed();
}

pub fn all_streams(state: &State) -> Vec<StreamObject> {
    state.streams.values().map(|stored| stored.value.clone()).collect()
}

/// Creates the session that keeps a group alive, unless it exists. It never expires.
pub(super) async fn create_anchor(
    admin: &Admin,
    tenant: TenantId,
    group: &GroupObject,
) -> Result<(), ClientError> {
    let mut props = PropsBuf::new();
    props.push(&Property::SessionExpiry(u32::MAX)).unwrap_or_default();
    let connect = local::encode(&Packet::Connect(Connect {
        version: Version::V5,
        bridge: false,
        clean_start: false,
        keep_alive: 0,
        props: props.as_props(),
        client_id: &anchor_id(&group.name),
        will: None,
        username: None,
        password: None,
    }))?;
    InternalClient::open(admin, identity(tenant, ClientType::Application), &connect)?
        .subscribe(&group.shared_filter())
        .await
}

/// Ends a deleted group's anchor. The backlog stays while the group has other members.
async fn discard_anchor(admin: &Admin, tenant: TenantId, name: &str) -> Result<(), Problem> {
    InternalClient::discard(admin, tenant, &anchor_id(name)).await.map_err(|error| {
        let message = format!("the group was deleted, but its backlog was not: {error}");
        Problem::new(503, "backlog_left", message, format!("delete the session {}", anchor_id(name)))
    })
}

fn check_among_stored<T: Declaration>(state: &State, object: &T) -> Result<(), Problem> {
    let stored = state.of_tenant::<T>(object.tenant().unwrap_or_default());
    object.check_among(&Vec::from_iter(stored.map(|stored| &stored.value)))
}

/// Checks and stores an object, and returns it with its revision. Call it only within [`Admin::change`].
pub async fn store<T: Declaration>(admin: &Admin, who: &str, object: T) -> Result<(T, u64), Problem> {
    let former = T::table(&admin.state()).get(&object.name()).cloned();
    check_among_stored(&admin.state(), &object)?;
    object.check_store(admin, former.as_ref().map(|former| &former.value))?;
    let object = object.complete(admin, former.as_ref().map(|former| &former.value))?;
    let revision = match &former {
        Some(former) if former.value == object => former.revision,
        _ => {
            let mut batch = admin.batch(who);
            batch.put(&admin.state(), object.clone())?;
            admin.commit(batch).await?
        }
    };
    Ok((object, revision))
}

/// Starts an object that [`store`] has returned. It runs outside the change, because it can wait for other edges. A new
/// object that is refused is removed again.
pub async fn start_or_undo<T: Declaration>(
    admin: &Arc<Admin>,
    object: T,
    is_new: bool,
) -> Result<(), Problem> {
    let Err(problem) = object.start(admin).await else { return Ok(()) };
    if is_new && problem.code == "not_started" {
        let name = object.name();
        let undo = admin.change(|admin| async move {
            let mut batch = admin.batch(SELF);
            batch.delete(&object);
            admin.commit(batch).await
        });
        undo.await?;
        if let Some(tenant) = admin.control.tenant(&name[0]) {
            // The limit that refused the session can refuse this too, and then there is nothing to discard.
            T::stop(admin, tenant, &name[1]).await.unwrap_or_default();
        }
    }
    Err(problem)
}

async fn store_configured<T: Declaration>(admin: &Arc<Admin>, object: &T) -> Result<(), Problem> {
    for attempt in 1.. {
        let former = T::table(&admin.state()).get(&object.name()).map(|stored| stored.value.settings());
        if former == Some(object.settings()) {
            break;
        }
        let own = object.clone();
        match admin.change(|admin| async move { store(&admin, SELF, own).await }).await {
            Err(problem) if problem.is_write_conflict() && attempt < MAX_ATTEMPTS => {}
            stored => return start_or_undo(admin, stored?.0, former.is_none()).await,
        }
    }
    Ok(())
}

async fn store_all_configured<T: Declaration>(admin: &Arc<Admin>, warnings: &mut Vec<String>) {
    for object in T::of_file(&admin.control.config()) {
        if let Err(Problem { message, hint, .. }) = store_configured(admin, object).await {
            let name = object.name().join("/");
            mast_base::error!(
                kind = T::KIND,
                name,
                problem = message,
                hint,
                "configured settings not applied"
            );
            warnings.push(format!("the {} {name} was not applied: {message}", T::KIND));
        }
    }
}

/// Stores the groups, streams, services and shared connectors of the configuration, and returns a warning for each that failed.
pub async fn apply_configured(admin: &Arc<Admin>) -> Vec<String> {
    let mut warnings = Vec::new();
    store_all_configured::<StreamObject>(admin, &mut warnings).await;
    store_all_configured::<GroupObject>(admin, &mut warnings).await;
    warnings.extend(super::membership::definitions::apply_configured(admin).await);
    warnings
}

async fn restore_anchor(admin: &Admin, group: &GroupObject) {
    let exists = admin.state().get::<GroupObject>(&[&group.tenant, &group.name]).is_some();
    if exists && let Err(problem) = group.start(admin).await {
        mast_base::warn!(
            tenant = group.tenant,
            group = group.name,
            problem = problem.message,
            "failed to check a group"
        );
    }
}

/// Restores the anchors that a crash has left out, and then follows the store's evictions.
pub async fn maintain(admin: Arc<Admin>) {
    let groups = Vec::from_iter(admin.state().groups.values().map(|stored| stored.value.clone()));
    for step in groups.chunks(ANCHORS_PER_STEP) {
        join_all(step.iter().map(|group| restore_anchor(&admin, group))).await;
    }
    drop(groups);
    let mut changes = admin.shard_config.watch_streams();
    loop {
        if admin.state().streams.is_empty() && changes.changed().await.is_err() {
            return;
        }
        admin.note_evictions().await;
        tokio::time::sleep(until_tick(EVICTION_POLL_INTERVAL)).await;
    }
}
