//! Recognises the store of a single node that has only been started, as after an installation. Such a store keeps no node out of
//! a cluster, and never moves in place of one with data.

use super::offline::Offline;
use super::read_only::ReadOnly;
use crate::identity::{self, Move};
use mast_admin::jobs::backup::includes;
use mast_admin::resources::declared::all_streams;
use mast_admin::state::State;
use mast_base::entropy::entropy;
use mast_base::model::records::{AuditObject, MarkObject, Object, key};
use mast_config::{Config, Role};
use mast_core::identity::{CONNECTOR_PREFIX, is_delay_queue, publisher_of};
use mast_core::ids::TenantId;
use mast_core::store::key::{Key, Space};
use mast_core::time::Wall;
use mast_core::transfer::Transfer;
use mast_store::export::Logged;
use std::io;

/// The kinds of object that a node also stores for what its configuration file declares.
const CONFIGURED_KINDS: [&str; 6] =
    ["stream", "group", "service", "service_group", "shared_connector", "connector_member"];

/// Whether the state has an object that a first start with the same configuration would not create.
fn has_objects(state: &State) -> io::Result<bool> {
    let bootstrap_tokens = state.tokens.values().filter(|token| token.value.bootstrap);
    let bootstrap_keys = Vec::from_iter(bootstrap_tokens.map(|token| key(&token.value)));
    let is_administered = state.audit.values().any(|record| record.value.who != mast_admin::SELF);
    Ok(state.stored()?.iter().any(|object| {
        let is_automatic = [MarkObject::KIND, AuditObject::KIND].contains(&object.kind)
            || bootstrap_keys.contains(&object.key);
        let is_configured = CONFIGURED_KINDS.contains(&object.kind) && !is_administered;
        includes(object, None) && !is_automatic && !is_configured
    }))
}

/// Whether a key is the record of a client's session or of delayed publishes. Connectors and groups create their own sessions anew.
fn is_client_session(key: &Key) -> bool {
    let Some((Space::Session, _, client_id)) = key.split() else { return false };
    let client_id = String::from_utf8_lossy(client_id);
    is_delay_queue(&client_id) || !publisher_of(&client_id).starts_with(CONNECTOR_PREFIX)
}

/// Ends a read at its first result.
fn found() -> io::Result<()> {
    Err(io::ErrorKind::AlreadyExists.into())
}

/// Fails if a tenant has a client's session or any message.
fn check_empty(offline: &Offline, tenant: TenantId) -> io::Result<()> {
    let name = offline.registry.name(tenant).unwrap_or_default();
    let store = offline.store.export();
    let (records, head) = store.sessions(tenant)?;
    if records.iter().any(|(key, _)| is_client_session(key)) {
        return found();
    }
    store
        .retained(tenant, &mut |(_, message)| if message.payload().is_empty() { Ok(()) } else { found() })?;
    for stream in offline.state.streams.values().filter(|stream| stream.value.tenant == name) {
        if store.history(tenant, &stream.value.filter, Wall(0), &head, &mut |_| found())? > 0 {
            return found();
        }
    }
    let Ok(sessions) = Transfer::new(name, &records, entropy()?) else { return found() };
    store.logged(tenant, &sessions, &head, &mut |logged| match logged {
        Logged::Message(seq, message, only) if !sessions.needs(seq, &message, only.as_deref()) => Ok(()),
        Logged::Message(..) | Logged::Lost(_) => found(),
    })
}

fn check_unused(config: &Config) -> io::Result<()> {
    let mut single = config.clone();
    single.cluster.role = Role::AllInOne;
    let offline = Offline::open(&single, &ReadOnly, &[])?;
    let has_unknown_tenants = !offline.store.health().unknown_tenants.is_empty();
    if offline.unfinished.is_some() || has_unknown_tenants || has_objects(&offline.state)? {
        return found();
    }
    let mut streams = all_streams(&offline.state);
    for stream in &mut streams {
        stream.keep_ms = u64::MAX;
        stream.max_bytes = u64::MAX;
    }
    offline.store.set_streams(&streams);
    offline.store.export().begin()?;
    offline.registry.ids().try_for_each(|tenant| check_empty(&offline, tenant))
}

/// Whether a start with `config` would bring a single node's store without data to a cluster. It changes nothing. A store that
/// is in use, incomplete or unreadable may have data.
pub(crate) fn is_unused(config: &Config) -> bool {
    identity::leaves_store_behind(config)
        && config.data_dir.join("store").join(mast_store::state::FILE).exists()
        && check_unused(config).is_ok()
}

/// Sets such a store aside, and returns a line for the log. That of the node that has run `mast cluster init` stays, because it
/// brings its usage, audit log and bootstrap token if no node has more.
pub(crate) fn set_aside(config: &Config) -> io::Result<Option<String>> {
    let is_init = Move::due(config)?.is_some_and(|local| local.precedence().is_init);
    if is_init || !is_unused(config) {
        return Ok(None);
    }
    let _lock = identity::lock_store(&config.data_dir)?;
    identity::enter_without_store(config).map(Some)
}
