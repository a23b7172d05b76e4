//! Applies admin objects to the running node, by passing them to the store, the shards, the acceptors and
//! authentication.

use super::max_age::MaxAge;
use super::policies::{Policies, limits_from};
use crate::objects::restores::RestoreObject;
use crate::objects::rules::{NODE, RulesObject, compile};
use crate::state::{Kind, State, Table};
use arc_swap::ArcSwap;
use mast_base::model::problem::Problem;
use mast_base::model::records::LimitObject;
use mast_base::sync::lock;
use mast_config::{Config, Listener};
use mast_core::authz::Principal;
use mast_core::authz::{Request, RuleList, Verdict, Who};
use mast_core::config::ShardConfig;
use mast_core::conn::handshake::Identity;
use mast_core::ids::NodeId;
use mast_core::ids::TenantId;
use mast_core::policy::TenantPolicies;
use mast_core::store::key::Key;
use mast_core::store::port::CommitResult;
use mast_core::tenant::Tenancy;
use mast_core::tenant::limits::{Row, TenantLimits};
use mast_core::tenant::registry::{NameError, Registry};
use mast_mailbox::{Mailbox, ShardMessage};
use mast_nats::NatsClient;
use mast_net::auth::AuthState;
use mast_net::auth::permissions::Reader;
use mast_net::listen::OpenListener;
use mast_runtime::accept::{Acceptor, ActiveConfig};
use mast_runtime::store_handle::StoreHandle;
use mast_store::client::LogUse;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// The tenants of the node.
#[derive(Debug, Default)]
struct Tenants {
    /// Every tenant that still has data, including those being deleted.
    all: Registry,
    /// The tenants in `all` that no longer accept clients.
    closed: BTreeSet<TenantId>,
    /// The tenants in `closed` whose stored data the shards have not loaded. See [`crate::jobs::unloaded_tenants`].
    unloaded: BTreeSet<TenantId>,
    /// The names that are closed for an online restore. The shards serve such a tenant, but nothing else can use it.
    restoring: BTreeSet<String>,
}

impl Tenants {
    /// Reserves the name of an unloaded tenant. A name that no tenant can have needs no reservation.
    fn add_unloaded(&mut self, name: &str) {
        let Ok(all) = self.all.with(name) else { return };
        self.closed.extend(all.id(name));
        self.unloaded.extend(all.id(name));
        self.all = all;
    }

    fn served(&self) -> Registry {
        self.closed.iter().fold(self.all.clone(), |registry, id| registry.without(*id))
    }

    /// The served tenants that accept clients.
    fn open(&self) -> Registry {
        let restoring = self.restoring.iter().filter_map(|name| self.all.id(name));
        restoring.fold(self.served(), |registry, id| registry.without(id))
    }
}

/// The admin layer's handle on the rest of the node, with the active configuration and tenants.
pub struct Control {
    config: ArcSwap<Config>,
    /// The configuration's listeners at startup. A reload does not open, move or close any.
    opened_listeners: Vec<Listener>,
    tenants: Mutex<Tenants>,
    /// Users, authenticators, bans.
    pub auth: Arc<AuthState>,
    /// Lock it before `tenants`, never after.
    policies: Mutex<Policies>,
    /// The tenants that the configuration defines.
    of_file: ArcSwap<BTreeSet<String>>,
    /// What the shards were last sent. It changes only under the lock of `policies`.
    shard_config: ArcSwap<ShardConfig>,
    store: StoreHandle,
    max_age: Mutex<MaxAge>,
    /// A copy of `Tenants::all`, for inter-node messages.
    served: Arc<ArcSwap<Registry>>,
    acceptor: Arc<Acceptor>,
    mailboxes: Vec<Arc<Mailbox>>,
    changes: watch::Sender<()>,
}

/// The registry of configured and stored tenants, including those being deleted.
pub fn registry_of(config: &Config, state: &State) -> Result<Registry, (Box<str>, NameError)> {
    let mut names = config.placed_tenants();
    names.extend(state.tenants.values().map(|stored| (stored.value.name.as_str(), true)));
    Registry::placed(&names)
}

impl Control {
    pub fn new(
        config: &Arc<Config>,
        shard_config: ShardConfig,
        state: &State,
        (auth, store, served): (Arc<AuthState>, StoreHandle, Arc<ArcSwap<Registry>>),
        acceptor: Arc<Acceptor>,
        mailboxes: Vec<Arc<Mailbox>>,
    ) -> Control {
        let registry = shard_config.tenancy.registry.clone();
        let ending = state.tenants.values().filter(|stored| stored.value.ending);
        let closed = ending.filter_map(|stored| registry.id(&stored.value.name)).collect();
        let restoring = RestoreObject::table(state).keys().flatten().cloned().collect();
        let mut tenants = Tenants { all: registry, closed, unloaded: BTreeSet::new(), restoring };
        for (name, _) in store.health().unknown_tenants {
            tenants.add_unloaded(&name);
        }
        if !tenants.unloaded.is_empty() {
            store.set_tenants(&tenants.all);
            served.store(Arc::new(tenants.all.clone()));
        }
        acceptor.authenticator.set_tenants(tenants.open());
        let mut policies = Policies::default();
        policies.reset(config, &auth.permissions());
        policies.update(tenants.served(), config, &auth.permissions());
        let of_file = ArcSwap::from_pointee(config.tenants.iter().cloned().collect());
        Control {
            config: ArcSwap::new(Arc::clone(config)),
            opened_listeners: config.listeners.clone(),
            tenants: Mutex::new(tenants),
            auth,
            policies: Mutex::new(policies),
            of_file,
            shard_config: ArcSwap::from_pointee(shard_config),
            store,
            max_age: Mutex::new(MaxAge::new(config.offline.max_age)),
            served,
            acceptor,
            mailboxes,
            changes: watch::Sender::default(),
        }
    }

    /// The active configuration.
    pub fn config(&self) -> Arc<Config> {
        self.config.load_full()
    }

    pub fn opened_listeners(&self) -> &[Listener] {
        &self.opened_listeners
    }

    /// A warning if the configuration names tenants that are not served.
    pub fn missing_tenants_warning(&self) -> Option<String> {
        let served = self.registry();
        mast_config::tenant_references::warning(&self.config(), |name| served.id(name).is_some())
    }

    /// The path of the configuration file. It is hidden from tenants.
    pub fn file_for(&self, reader: Reader) -> Option<PathBuf> {
        match reader {
            Reader::Operator => self.config().file.clone(),
            Reader::Tenant => None,
        }
    }

    /// This node's name, if it is part of a cluster.
    pub fn node(&self) -> Option<String> {
        matches!(self.store, StoreHandle::Shared(_)).then(|| self.config().node_name.clone())
    }

    /// The ID of a tenant, unless it is unknown, or being deleted or restored.
    pub fn tenant(&self, name: &str) -> Option<TenantId> {
        let tenants = lock(&self.tenants);
        tenants.all.id(name).filter(|id| !tenants.closed.contains(id) && !tenants.restoring.contains(name))
    }

    /// The tenants for which [`Control::tenant`] has an ID.
    pub(crate) fn open_registry(&self) -> Registry {
        lock(&self.tenants).open()
    }

    /// The names of all tenants that are served.
    pub fn tenant_names(&self) -> Vec<String> {
        let open = self.open_registry();
        open.ids().filter_map(|id| open.name(id)).map(str::to_owned).collect()
    }

    /// The tenants whose stored data is not loaded.
    pub fn unloaded_tenants(&self) -> Vec<(TenantId, String)> {
        let tenants = lock(&self.tenants);
        tenants.unloaded.iter().filter_map(|id| Some((*id, tenants.all.name(*id)?.to_owned()))).collect()
    }

    /// Whether a name has stored data that is not loaded.
    pub fn is_unloaded(&self, name: &str) -> bool {
        let tenants = lock(&self.tenants);
        tenants.all.id(name).is_some_and(|id| tenants.unloaded.contains(&id))
    }

    /// Sends the current settings, tenants, rules and limits to all shards, and updates the store's log limits.
    pub fn reconfigure_shards(&self) {
        let mut policies = lock(&self.policies);
        policies.reset(&self.config.load(), &self.auth.permissions());
        self.send_policies(policies);
    }

    /// Like [`Control::reconfigure_shards`] if the configuration is unchanged. It visits only the tenants that changed.
    pub(crate) fn update_shards(&self) {
        self.send_policies(lock(&self.policies));
    }

    /// The lock is held to the end, so that all shards get the same updates in the same order.
    fn send_policies(&self, mut policies: MutexGuard<'_, Policies>) {
        let (config, served) = (self.config.load(), lock(&self.tenants).served());
        policies.update(served, &config, &self.auth.permissions());
        let tenancy = policies.active().clone();
        self.store.set_log_limits(&tenancy.registry, &tenancy.limits);
        let max_age = lock(&self.max_age).follow(config.offline.max_age, Instant::now());
        if let StoreHandle::Own(store) = &self.store {
            store.set_max_age(max_age);
        }
        if let Some(log) = self.shared_store().map(NatsClient::log) {
            let configured = mast_nats::LogSettings::of(&config, self.mailboxes.len());
            log.configure(mast_nats::LogSettings { max_age: Some(max_age), ..configured });
        }
        let settings = mast_config::budget::settings(&config);
        let shard_config = ShardConfig { settings, tenancy, ..ShardConfig::clone(&self.shard_config.load()) };
        for mailbox in &self.mailboxes {
            mailbox.push(ShardMessage::Reconfigure(Box::new(shard_config.clone())));
        }
        self.shard_config.store(Arc::new(shard_config));
        self.note_change();
    }

    /// When [`Control::update_shards`] has to pass a lower `offline.max_age` to the store.
    pub(super) fn lower_max_age_due(&self) -> Option<Instant> {
        lock(&self.max_age).due()
    }

    /// Changes whenever the shards get new settings, and after [`Control::note_change`].
    pub(crate) fn watch_changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    pub(crate) fn note_change(&self) {
        self.changes.send_replace(());
    }

    /// The configuration that the shards have.
    pub fn shard_config(&self) -> Arc<ShardConfig> {
        self.shard_config.load_full()
    }

    /// Sends new policies and loaders to the shards. Returns false if they had them already.
    pub(crate) fn set_tenant_policies(&self, policies: TenantPolicies, loaders: BTreeSet<NodeId>) -> bool {
        let guard = lock(&self.policies);
        let active = self.shard_config();
        if loaders == active.loaders && policies.changed_since(&active.policies).is_empty() {
            return false;
        }
        self.shard_config.store(Arc::new(ShardConfig { policies, loaders, ..ShardConfig::clone(&active) }));
        self.send_policies(guard);
        true
    }

    /// The tenants, rules and limits that the shards have.
    pub(crate) fn active_tenancy(&self) -> Tenancy {
        lock(&self.policies).active().clone()
    }

    /// Evaluates a request, and returns the verdict with its explanation. `None` if the client's tenant is not served.
    pub fn judge(&self, who: &Who<'_>, request: &Request<'_>, reader: Reader) -> Option<(Verdict, String)> {
        let Tenancy { registry, rules, .. } = lock(&self.policies).active().clone();
        self.auth.permissions().judge_by(&rules, &registry, who, request, reader)
    }

    /// The permissions that a session would get. `None` if its tenant is not served.
    pub fn permissions_of(&self, identity: &Identity, client_id: &str) -> Option<Principal> {
        let Tenancy { registry, rules, .. } = lock(&self.policies).active().clone();
        let Identity { tenant, principal, claims, .. } = identity;
        let who = Who { tenant: registry.name(*tenant)?, user: principal.as_deref(), client_id, claims };
        Some(rules.of_client(*tenant, claims).resolve(&who))
    }

    /// The ID that the next new tenant gets. IDs are never reused.
    pub fn next_tenant(&self) -> TenantId {
        TenantId(lock(&self.tenants).all.numbers())
    }

    /// Replaces the stored rule lists.
    pub fn set_rules(&self, lists: &Table<RulesObject>) -> Result<(), Problem> {
        let compiled = lists
            .values()
            .map(|stored| Ok((&stored.value.of, compile(&stored.value.of, &stored.value.rules)?)));
        let compiled = compiled.collect::<Result<Vec<_>, Problem>>()?;
        let mut policies = lock(&self.policies);
        policies.clear_rules();
        compiled.into_iter().for_each(|(of, list)| policies.set_rules(of, Some(list)));
        Ok(())
    }

    /// Sets or removes the stored rule list of a tenant or of [`NODE`].
    pub(crate) fn set_rules_of(&self, of: &str, list: Option<Arc<RuleList>>) {
        lock(&self.policies).set_rules(of, list);
    }

    /// Replaces the stored limits.
    pub fn set_limits(&self, limits: &[LimitObject]) {
        let mut tenants: BTreeMap<&str, Vec<&LimitObject>> = BTreeMap::new();
        limits.iter().for_each(|limit| tenants.entry(&limit.tenant).or_default().push(limit));
        let mut policies = lock(&self.policies);
        policies.clear_limits();
        tenants
            .into_iter()
            .for_each(|(tenant, own)| policies.set_limits(tenant, limits_from(own.into_iter())));
    }

    /// Replaces the stored limits of one tenant.
    pub(crate) fn set_limits_of(&self, tenant: &str, limits: TenantLimits) {
        lock(&self.policies).set_limits(tenant, limits);
    }

    /// Gives these tenants the limits and rules of their stored plans. The shards get them with the next update.
    pub(crate) fn follow_plans(&self, state: &State, tenants: &[String]) {
        let mut policies = lock(&self.policies);
        for tenant in tenants {
            policies.follow_plan_of(state, tenant);
        }
    }

    pub(crate) fn forget_deleted_plans(&self, state: &State) {
        lock(&self.policies).forget_deleted_plans(state);
    }

    /// A tenant's active limits.
    pub fn limits_of(&self, tenant: &str) -> TenantLimits {
        let policies = lock(&self.policies);
        let Tenancy { registry, limits, .. } = policies.active();
        registry.id(tenant).map(|id| limits.of(id)).unwrap_or_default()
    }

    /// Checks that the API may change a tenant's limit.
    ///
    /// # Errors
    /// The configuration sets the limit for this tenant. The error names the file and the key.
    pub fn check_limit_owner(&self, tenant: &str, id: Row) -> Result<(), Problem> {
        let config = self.config.load();
        if config.own_limit(tenant, id).is_some() {
            let key = format!("tenant.{tenant}.limits.{}", id.name());
            return Err(Problem::of_file("this limit", &key, config.file.as_deref()));
        }
        Ok(())
    }

    /// Checks that the API may change the rule list of `of`, which is a tenant or [`NODE`].
    ///
    /// # Errors
    /// The configuration sets the list. The error names the key and, unless `reader` is a tenant, the file.
    pub fn rules_owned_by_file(&self, of: &str, reader: Reader) -> Result<(), Problem> {
        let config = self.config.load();
        let key = match of {
            NODE if config.rules.node.is_some() => "[[rule]]".to_owned(),
            of if config.rules.tenants.contains_key(of) => format!("[[tenant.{of}.rule]]"),
            _ => return Ok(()),
        };
        Err(Problem::of_file("this list of rules", &key, self.file_for(reader).as_deref()))
    }

    /// Applies a configuration and adds its new tenants. Tenants that it no longer names stay until a restart.
    pub fn reload(&self, config: &Arc<Config>, active: ActiveConfig) {
        self.config.store(Arc::clone(config));
        self.of_file.store(Arc::new(config.tenants.iter().cloned().collect()));
        self.register_tenants(&config.placed_tenants());
        self.reconfigure_shards();
        self.acceptor.reconfigure(active);
        self.update_listeners();
    }

    /// Registers tenants. Each entry is a validated name, and whether the tenant is spread over all shards.
    fn register_tenants(&self, names: &[(&str, bool)]) {
        let mut tenants = lock(&self.tenants);
        match tenants.all.with_all(names) {
            Ok(all) => {
                self.store.set_tenants(&all);
                self.served.store(Arc::new(all.clone()));
                tenants.all = all;
            }
            Err((name, error)) => mast_base::error!(%name, ?error, "failed to start serving new tenants"),
        }
    }

    /// Starts serving new tenants: first in the store, then on the shards, then on the listeners. Mailboxes preserve
    /// order, so a shard learns of a tenant before any of its clients arrives.
    pub fn open_tenants(&self, names: &[&str]) {
        let config = self.config.load();
        let names: Vec<(&str, bool)> = names.iter().map(|name| (*name, config.spreads(name))).collect();
        self.register_tenants(&names);
        self.update_shards();
        self.update_listeners();
    }

    /// The lock is held to the end, so that an older set of tenants cannot replace a newer one.
    fn update_listeners(&self) {
        let tenants = lock(&self.tenants);
        self.acceptor.authenticator.set_tenants(tenants.open());
    }

    /// Closes a name, whichever tenant has it, until [`Control::open_after_restore`].
    pub(crate) fn close_for_restore(&self, name: &str) {
        let is_new = lock(&self.tenants).restoring.insert(name.to_owned());
        if is_new {
            self.update_listeners();
            self.note_change();
        }
    }

    pub(crate) fn closed_for_restore(&self) -> Vec<String> {
        lock(&self.tenants).restoring.iter().cloned().collect()
    }

    /// Like a new tenant, a restored one admits no client before its plan and its shared connectors are in place.
    pub(crate) fn open_after_restore(&self, name: &str) {
        self.acceptor.authenticator.hold_tenant(name);
        lock(&self.tenants).restoring.remove(name);
        self.update_listeners();
        self.note_change();
    }

    /// Refuses the clients of a tenant that is about to be opened. Two tasks can open it, and the second must not hold it again.
    pub(crate) fn hold_unless_open(&self, name: &str) {
        let tenants = lock(&self.tenants);
        if tenants.all.id(name).is_none() {
            self.acceptor.authenticator.hold_tenant(name);
        }
    }

    /// Stops accepting a tenant's clients, and returns its ID.
    pub fn close_tenant(&self, name: &str) -> Option<TenantId> {
        let mut tenants = lock(&self.tenants);
        let id = tenants.all.id(name)?;
        tenants.closed.insert(id);
        drop(tenants);
        self.update_listeners();
        self.update_shards();
        Some(id)
    }

    /// Releases the ID and name of a closed tenant that has no data left.
    pub fn drop_tenant(&self, id: TenantId) {
        self.auth.activity().forget(id);
        let mut tenants = lock(&self.tenants);
        tenants.closed.remove(&id);
        tenants.unloaded.remove(&id);
        tenants.all = tenants.all.without(id);
        self.store.set_tenants(&tenants.all);
        self.served.store(Arc::new(tenants.all.clone()));
    }

    /// Frees a tenant's name for reuse after its record was deleted. Returns the ID that the tenant had on this node.
    pub fn free_name(&self, name: &str) -> Option<TenantId> {
        let id = self.close_tenant(name)?;
        self.drop_tenant(id);
        if self.is_of_file(name) {
            // This node's configuration file defines the tenant, unlike that of the node that deleted it.
            self.open_tenants(&[name]);
        }
        Some(id)
    }

    pub fn acceptor(&self) -> &Acceptor {
        &self.acceptor
    }

    pub fn memory(&self) -> &mast_obs::memory::Pressure {
        self.acceptor.admission.pressure()
    }

    pub const fn store(&self) -> &StoreHandle {
        &self.store
    }

    /// The tenants that are served.
    pub fn registry(&self) -> Registry {
        lock(&self.tenants).served()
    }

    /// The tenants that are served or being deleted.
    pub(crate) fn registry_with_deleting(&self) -> Registry {
        lock(&self.tenants).all.clone()
    }

    /// Starts the accept loops of a listener.
    pub fn listen(&self, open: OpenListener) -> std::io::Result<Vec<JoinHandle<()>>> {
        self.acceptor.listen(open)
    }

    /// A tenant's bytes in the log, and how often it hit its limit on them.
    pub fn log_use(&self, tenant: &str) -> LogUse {
        self.store.log_use().remove(tenant).unwrap_or_default()
    }

    /// Whether a tenant is spread over all shards, instead of being placed on one.
    pub fn is_spread(&self, id: TenantId) -> bool {
        lock(&self.tenants).all.is_spread(id)
    }

    /// The ID of a tenant, even if it is being deleted.
    pub fn id_of(&self, name: &str) -> Option<TenantId> {
        lock(&self.tenants).all.id(name)
    }

    /// All keys that the store has under a tenant's name.
    pub async fn keys_of(&self, name: &str) -> Result<Vec<Key>, Problem> {
        self.store.keys_of(name).await.map_err(|refusal| Problem::not_stored(&CommitResult::Refused(refusal)))
    }

    /// Lets the store trim a deleted tenant's whole log.
    pub fn end_log(&self, name: &str) {
        self.store.end_log(name);
    }

    /// The cluster's store. `None` on a single node.
    pub fn shared_store(&self) -> Option<&NatsClient> {
        match &self.store {
            StoreHandle::Shared(store) => Some(store),
            StoreHandle::Own(_) => None,
        }
    }

    /// JetStream's description of the cluster's stream.
    ///
    /// # Errors
    /// The store is local, or the request failed.
    pub async fn stream_info(&self) -> Result<serde_json::Value, String> {
        match &self.store {
            StoreHandle::Shared(store) => store.stream_info().await.map_err(|e| e.to_string()),
            StoreHandle::Own(_) => Err("this broker uses a local store".to_owned()),
        }
    }

    /// A tenant's bytes and messages in the log.
    pub fn log_of(&self, tenant: TenantId) -> (u64, u64) {
        self.store.log_of(tenant)
    }

    /// Whether the configuration defines a tenant with this name.
    pub fn is_of_file(&self, tenant: &str) -> bool {
        self.of_file.load().contains(tenant)
    }
}
