//! Routes for a tenant's connectors: MQTT bridges, webhooks, Kafka, NATS and PostgreSQL.

use super::change::{describe_errors, removed_by_put};
use super::ownership::{self, Decisions};
use super::wire::{Body, Caller, Names, Page, Params, Part, answer, answer_of, escape, page_of};
use super::{Routes, nodes};
use axum::Extension;
use axum::http::Method;
use axum::response::Response;
use mast_admin::Admin;
use mast_admin::objects::connector_name::ConnectorName;
use mast_admin::objects::connectors::ConnectorObject;
use mast_admin::objects::drop_count::{EarlierDrops, count_drops};
use mast_admin::objects::ownership::Lockable;
use mast_admin::resources::connectors::dead_letters::collector_id;
use mast_admin::resources::connectors::{
    ActivationError, activate, backlog, client_id, discard_session, session_backlog,
};
use mast_admin::statistics::drops;
use mast_base::masking::mask_text;
use mast_base::model::problem::Problem;
use mast_config::connector::{ConnectorKeys, is_secret, is_valid_name};
use mast_config::given::Settings;
use mast_config::kind::Value as Setting;
use mast_config::secret::{self, SecretSettings};
use mast_config::{Config, ConfigErrors};
use mast_connector::{Snapshot, State, Target, side_queue};
use mast_core::ids::TenantId;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use utoipa::ToSchema;
use utoipa_axum::routes;

/// The most bytes of one connector's settings.
const MAX_SETTINGS_BYTES: usize = 128 << 10;

#[derive(Serialize, Deserialize, ToSchema)]
struct ConnectorView {
    name: String,
    /// Such as `mqtt`, `http`, `kafka`, `nats` or `postgres`.
    r#type: String,
    /// `file`: the configuration sets it. `store`: this API does.
    owner: String,
    /// The operator manages it. The tenant cannot change it, and gets no `settings`, `last_error` or `ddl`.
    #[serde(default)]
    locked: bool,
    /// The keys that are set. Each secret is shown as `********`.
    #[schema(value_type = BTreeMap<String, Value>)]
    settings: SecretSettings,
    /// 0 for a connector of the file.
    revision: u64,
    state: State,
    /// It is connected, but its latest messages were all rejected.
    #[serde(default)]
    rejecting: bool,
    /// The node that runs it.
    node: Option<String>,
    /// The client ID of its session, for the session and queue routes.
    client_id: String,
    /// Messages that the target has yet to acknowledge. Absent if it does not run or the log cannot be read.
    backlog: Option<u64>,
    /// The part of the backlog that is in the side queue, because its topics have failed.
    #[serde(default)]
    waiting: u64,
    /// When the oldest of them reached the connector, in milliseconds since the epoch. It may have been published earlier.
    oldest: Option<u64>,
    /// Since when it has had a backlog without delivering any of it, once that is an alarm.
    #[serde(default)]
    stalled_since: Option<u64>,
    /// Messages that the target acknowledged. Counters cover all running edges since their start.
    delivered: u64,
    /// Messages from the target.
    received: u64,
    /// Messages for which `where` was false.
    #[serde(default)]
    filtered: u64,
    dead_lettered: u64,
    /// The dead letters that are stored now.
    #[serde(default)]
    dead_letters: u64,
    /// Rows or messages that the target has skipped, because it already had their ID.
    #[serde(default)]
    duplicates: u64,
    /// Messages that were rejected without a dead letter, or that the broker dropped from the backlog or the dead letters.
    dropped: u64,
    last_error: Option<String>,
    /// In milliseconds since the epoch.
    last_error_at: Option<u64>,
    /// Set while it waits for its tenant's share of `connector_memory` or `connector_sockets`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    waiting_for: Option<String>,
    /// PostgreSQL without `columns`: the statement that creates the default table.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    ddl: Option<String>,
    /// In the response to a change: its likely mistakes, such as stored keys that PUT removed because it omitted them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct ConnectorSettings {
    /// The keys of `[tenant.<name>.connector.<name>]`, except for files. A secret that is omitted or sent as `********`
    /// keeps its value, unless the target changes. `null` removes a key.
    settings: BTreeMap<String, Value>,
}

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(list_connectors))
        .routes(routes!(read_connector, put_connector, patch_connector, delete_connector))
        .merge(super::connector_checks::routes())
}

fn json_of(setting: &Setting) -> Value {
    match setting {
        Setting::Bool(on) => json!(on),
        Setting::Int(number) => json!(number),
        Setting::Text(text) => json!(text),
        Setting::List(items) => json!(items),
        other => json!(other.to_string().trim_matches('"')),
    }
}

pub(super) fn is_of_file(admin: &Admin, tenant: &str, name: &str) -> bool {
    admin
        .control
        .config()
        .connectors
        .iter()
        .any(|connector| connector.tenant == tenant && connector.name == name)
}

async fn view(caller: &Caller, tenant: TenantId, target: &Target, status: Snapshot) -> ConnectorView {
    let (admin, connector) = (&caller.admin, &target.connector);
    let (client, runs) = (client_id(&connector.name), status.state != State::Standby);
    let backlog = if runs { backlog(admin, tenant, &connector.name).await } else { None };
    let waiting = match status.side {
        Some(_) => session_backlog(admin, tenant, &side_queue::client_id(&connector.name)).await,
        None => Some(0),
    };
    let dead_letters = session_backlog(admin, tenant, &collector_id(&connector.name)).await.unwrap_or(0);
    let of_file = is_of_file(admin, &connector.tenant, &connector.name);
    let stored = admin
        .state()
        .get::<ConnectorObject>(&[&connector.tenant, &connector.name])
        .map(|stored| stored.revision);
    // File paths on the node are hidden from tenants.
    let shown = connector.shown.iter().filter(|(key, _)| caller.tenant.is_none() || !key.ends_with("_file"));
    let stalled_since = status.alarming_stall(target, admin.now());
    let is_side_stalled =
        stalled_since.is_some() && status.side.is_some() && status.state == State::Connected;
    let rejecting = status.is_rejecting();
    let (last_error, last_error_at) = status.last_error.unzip();
    ConnectorView {
        name: connector.name.clone(),
        r#type: connector.kind.name().to_owned(),
        owner: if of_file { "file" } else { "store" }.to_owned(),
        locked: false,
        settings: Settings::from_iter(shown.map(|(key, value)| ((*key).to_owned(), json_of(value)))).into(),
        revision: stored.filter(|_| !of_file).unwrap_or(0),
        state: if is_side_stalled { State::Retrying } else { status.state },
        node: runs.then(|| admin.control.config().node_name.clone()),
        rejecting,
        client_id: client,
        backlog: backlog.zip(waiting).map(|(main, side)| main + side),
        waiting: waiting.unwrap_or(0),
        dead_letters,
        duplicates: status.duplicates,
        oldest: status.oldest,
        stalled_since,
        delivered: status.counts.delivered,
        received: status.counts.received,
        filtered: status.filtered,
        dead_lettered: status.counts.dead_lettered,
        dropped: status.counts.dropped,
        last_error: last_error.as_deref().map(mask_text),
        last_error_at,
        waiting_for: status.waiting_for.map(str::to_owned),
        ddl: mast_connector::ddl(connector, None),
        warnings: Vec::new(),
    }
}

impl ConnectorView {
    /// Adds another edge's view of the same connector.
    fn merge(&mut self, mut other: ConnectorView) {
        if other.state != State::Standby {
            std::mem::swap(self, &mut other);
        }
        self.delivered += other.delivered;
        self.received += other.received;
        self.filtered += other.filtered;
        self.dead_lettered += other.dead_lettered;
        self.dropped += other.dropped;
        self.duplicates += other.duplicates;
        self.dead_letters = self.dead_letters.max(other.dead_letters);
        if other.last_error_at > self.last_error_at && self.state == State::Standby {
            (self.last_error, self.last_error_at) = (other.last_error, other.last_error_at);
        }
    }
}

/// The tenant's connectors, or the one with `name`, as the caller may see them.
async fn views(
    caller: &Caller,
    tenant: &str,
    name: Option<&str>,
    forwarded: bool,
) -> Result<BTreeMap<String, ConnectorView>, Problem> {
    let mut all = complete_views(caller, tenant, name, forwarded).await?;
    // After the merge, because an edge of an earlier release hides nothing.
    for view in all.values_mut() {
        view.locked = ownership::is_connector_locked(&caller.admin, tenant, &view.name);
        if view.locked && caller.tenant.is_some() {
            view.settings = SecretSettings::default();
            view.last_error = None;
            view.last_error_at = None;
            view.ddl = None;
        }
    }
    Ok(all)
}

/// Unless the request was forwarded, the views cover all edges.
async fn complete_views(
    caller: &Caller,
    tenant: &str,
    name: Option<&str>,
    forwarded: bool,
) -> Result<BTreeMap<String, ConnectorView>, Problem> {
    let (id, mut all) = (caller.tenant(tenant)?, BTreeMap::new());
    for (target, status) in
        caller.admin.connectors.list(|own| own.tenant == tenant && name.is_none_or(|name| name == own.name))
    {
        all.insert(target.connector.name.clone(), view(caller, id, &target, status).await);
    }
    if forwarded {
        return Ok(all);
    }
    let list = format!("/api/v1/tenants/{}/connectors", escape(tenant));
    let others: Vec<ConnectorView> = match name {
        Some(name) => nodes::ask_others(caller, Method::GET, format!("{list}/{}", escape(name))).await.body,
        None => {
            let pages = nodes::ask_others::<Page<_>>(caller, Method::GET, format!("{list}?limit=1000")).await;
            pages.body.into_iter().flat_map(|page| page.items).collect()
        }
    };
    for other in others {
        match all.get_mut(&other.name) {
            Some(own) => own.merge(other),
            None => drop(all.insert(other.name.clone(), other)),
        }
    }
    let entries = drops::of(&caller.admin, tenant, id).await?.entries;
    for (name, view) in &mut all {
        let earlier = caller
            .admin
            .state()
            .get::<ConnectorObject>(&[tenant, name.as_str()])
            .and_then(|stored| stored.value.earlier_drops);
        view.dropped += count_drops(&entries, name, earlier);
    }
    Ok(all)
}

/// The messages that a connector has yet to deliver, on whichever edge it runs.
pub(super) async fn backlog_of(caller: &Caller, tenant: &str, name: &str) -> Result<Option<u64>, Problem> {
    Ok(one(caller, tenant, name, false).await?.backlog)
}

pub(super) async fn state_of(caller: &Caller, tenant: &str, name: &str) -> Result<State, Problem> {
    Ok(one(caller, tenant, name, false).await?.state)
}

async fn one(caller: &Caller, tenant: &str, name: &str, forwarded: bool) -> Result<ConnectorView, Problem> {
    views(caller, tenant, Some(name), forwarded)
        .await?
        .remove(name)
        .ok_or_else(|| Problem::missing("connector"))
}

/// Lists a tenant's connectors with their state.
#[utoipa::path(get, path = "/api/v1/tenants/{tenant}/connectors", tag = "connectors",
    params(("tenant" = String, Path, description = "The tenant"), Part),
    responses((status = 200, body = Page<ConnectorView>), (status = "4XX", body = Problem)))]
async fn list_connectors(
    caller: Caller,
    Names(tenant): Names<String>,
    Params(part): Params<Part>,
    forwarded: Option<Extension<nodes::Forwarded>>,
) -> Result<Response, Problem> {
    let all = views(&caller, &tenant, None, forwarded.is_some()).await?;
    Ok(answer(200, &page_of(all.into_iter(), &part)?))
}

/// Shows a connector with its state.
#[utoipa::path(get, path = "/api/v1/tenants/{tenant}/connectors/{name}", tag = "connectors",
    params(("tenant" = String, Path, description = "The tenant"), ("name" = String, Path, description = "The connector")),
    responses((status = 200, body = ConnectorView), (status = "4XX", body = Problem)))]
async fn read_connector(
    caller: Caller,
    Names((tenant, name)): Names<(String, String)>,
    forwarded: Option<Extension<nodes::Forwarded>>,
) -> Result<Response, Problem> {
    let view = one(&caller, &tenant, &name, forwarded.is_some()).await?;
    Ok(answer_of(200, view.revision, &view))
}

fn may_change(caller: &Caller, tenant: &str, name: &str) -> Result<(), Problem> {
    if is_of_file(&caller.admin, tenant, name) {
        let file = caller.admin.control.file_for(caller.reader());
        return Err(Problem::of_file(
            "this connector",
            &format!("[tenant.{tenant}.connector.{name}]"),
            file.as_deref(),
        ));
    }
    Ok(())
}

pub(super) fn check_name(caller: &Caller, tenant: &str, name: &str) -> Result<(), Problem> {
    may_change(caller, tenant, name)?;
    if !is_valid_name(name) {
        return Err(Problem::invalid(
            "a connector's name is 1 to 64 of A-Z, a-z, 0-9, _ and -",
            "choose another name",
        )
        .at("name"));
    }
    Ok(())
}

/// Applies `connectors.allow`.
pub(super) async fn check_destinations(caller: &Caller, object: &ConnectorObject) -> Result<(), Problem> {
    if let Ok(target) = object.target(&caller.admin.control.config()).map(Arc::new)
        && !object.trusted
        && target.connector.keys.enabled
    {
        for address in target.connector.destinations() {
            target.reach.resolve(&address.host, address.port).await.map_err(|failure| {
                let what = format!("{}: {failure}", address.authority());
                Problem::new(422, "destination", what, "check the URL, or ask the operator to allow it")
                    .at("url")
            })?;
        }
    }
    Ok(())
}

fn invalid_key(key: &str, what: String, hint: &str) -> Problem {
    let field = ConnectorKeys::KEYS.iter().map(|known| known.name).find(|known| *known == key);
    Problem { field, ..Problem::invalid(what, hint) }
}

pub(super) fn invalid_settings(errors: &ConfigErrors, tenant: &str, name: &str) -> Problem {
    let (key, what) = describe_errors(errors, &format!("tenant.{tenant}.connector.{name}."));
    let page = if ["where", "each", "fields", "tags", "columns", "payload"].contains(&key) {
        "expressions"
    } else {
        "connectors"
    };
    invalid_key(key, what, &format!("correct the settings; docs/{page}.md describes them"))
}

/// The settings after a change. With `merge`, keys that it omits stay.
pub(super) fn changed(former: &Settings, change: Settings, merge: bool) -> Result<Settings, Problem> {
    let mut settings = former.clone();
    settings.retain(|key, _| merge || is_secret(key));
    for (key, value) in change {
        match value {
            Value::Null => drop(settings.remove(&key)),
            value => {
                let value = secret::restored(&key, &value, former).map_err(|what| {
                    invalid_key(&key, what, "send the secret itself, or leave the key out")
                })?;
                settings.insert(key, value);
            }
        }
    }
    Ok(settings)
}

/// How many more connectors the caller may create. `None` for a global caller, who has no limit.
pub(super) fn room(caller: &Caller, tenant: &str) -> Option<usize> {
    caller.tenant.as_ref()?;
    let max = caller.admin.control.config().settings().connectors.max_per_tenant;
    Some(max.saturating_sub(caller.admin.state().of_tenant::<ConnectorObject>(tenant).count()))
}

/// Checks the change and returns the object to store.
pub(super) fn prepare(
    caller: &Caller,
    connector: ConnectorName,
    change: Settings,
    merge: bool,
    decisions: Decisions,
) -> Result<ConnectorObject, Problem> {
    let stored = caller.admin.state().get::<ConnectorObject>(&[&connector.tenant, &connector.name]).cloned();
    let former = stored.as_ref().map(|stored| &stored.value);
    if let Some(former) = former {
        ownership::check(caller, former)?;
    }
    // Before validation, which would judge a stale change against settings that its sender has not seen.
    caller.check_match(stored.as_ref().map_or(0, |stored| stored.revision))?;
    let mut object = validated(caller, connector, former, change, merge, decisions.approved)?;
    ownership::decide_lock(caller, former, &mut object, decisions.locked)?;
    Ok(object)
}

/// The object after a change, without its lock.
fn validated(
    caller: &Caller,
    ConnectorName { tenant, name }: ConnectorName,
    former: Option<&ConnectorObject>,
    change: Settings,
    merge: bool,
    trusted: Option<bool>,
) -> Result<ConnectorObject, Problem> {
    let (admin, config) = (&caller.admin, caller.admin.control.config());
    if former.is_none() && merge {
        return Err(Problem::missing("connector"));
    }
    let sent: Vec<String> = change
        .iter()
        .filter(|(key, value)| !secret::has_mask(key, value))
        .map(|(key, _)| key.clone())
        .collect();
    let settings =
        changed(former.map_or(&Settings::new(), |former| former.settings.expose()), change, merge)?;
    if json!(settings).to_string().len() > MAX_SETTINGS_BYTES {
        return Err(Problem::invalid("the settings exceed 128 KiB", "use fewer routes or certificates"));
    }
    let mut object = ConnectorObject {
        tenant,
        name,
        settings: settings.into(),
        trusted: trusted.unwrap_or(caller.tenant.is_none()),
        unifies_numbers: false,
        locked: None,
        earlier_drops: former.and_then(|former| former.earlier_drops),
    };
    let mut target =
        object.target(&config).map_err(|errors| invalid_settings(&errors, &object.tenant, &object.name))?;
    target.check().map_err(|failure| {
        let what = failure.to_string();
        invalid_key(what.split(':').next().unwrap_or_default(), what.clone(), "correct the settings")
    })?;
    super::connector_checks::check_format_level(admin, &target.connector)?;
    object.unifies_numbers = target.connector.unify_numbers();
    let before = former.and_then(|former| former.target(&config).ok());
    super::connector_checks::check_remote_identity(caller, before.as_ref(), &target)?;
    let Some((former, before)) = former.zip(before) else {
        return Ok(object);
    };
    // A field that is already written as an integer must stay one.
    object.unifies_numbers &= former.unifies_numbers || !before.connector.clone().unify_numbers();
    let destination = |target: &Target| {
        (
            target.connector.addresses.clone(),
            target.connector.keys.ca.clone(),
            target.connector.keys.verify_host,
            target.connector.keys.tls_allow.clone(),
            target.connector.token_endpoint.clone(),
        )
    };
    if destination(&before) == destination(&target) {
        // Pausing a tenant's connector must not lift its restrictions, nor must editing the operator's add them.
        object.trusted = trusted.unwrap_or(former.trusted);
    } else if let Some((key, _)) = object
        .settings
        .expose()
        .iter()
        .find(|(key, value)| secret::holds_secret(key, value) && !sent.contains(key))
    {
        // Otherwise a secret could be read by pointing the connector at one's own server.
        return Err(invalid_key(
            key,
            format!("the target changes, so the stored value of {key} is not reused"),
            "send it again, or remove it: with null in the API, or with KEY= on the command line",
        ));
    }
    Ok(object)
}

pub(super) async fn write(
    caller: Caller,
    ConnectorName { tenant, name }: ConnectorName,
    change: Settings,
    merge: bool,
    decisions: Decisions,
) -> Result<Response, Problem> {
    caller.tenant(&tenant)?;
    check_name(&caller, &tenant, &name)?;
    // Outside the change, because a name lookup can take long.
    let object = prepare(&caller, ConnectorName::new(&tenant, &name), change.clone(), merge, decisions)?;
    check_destinations(&caller, &object).await?;
    super::connector_checks::check_leftover_sessions(&caller, &object).await?;
    let sent: BTreeSet<String> = change.keys().cloned().collect();
    let names = ConnectorName::new(&tenant, &name);
    let stored = caller.requester().change(|admin| async move {
        let id = caller.tenant(&names.tenant)?;
        let former = admin
            .state()
            .get::<ConnectorObject>(&[&names.tenant, &names.name])
            .map(|stored| stored.value.clone());
        let mut object = prepare(&caller, names, change, merge, decisions)?;
        super::connector_checks::check_local(&admin, &object)?;
        if former.is_none() && room(&caller, &object.tenant) == Some(0) {
            return Err(Problem::invalid(
                "this tenant has reached connectors.max_per_tenant",
                "delete a connector first",
            ));
        }
        if former.is_none() {
            let entries = drops::of(&admin, &object.tenant, id).await?.entries;
            object.earlier_drops = EarlierDrops::of(&entries, &object.name, admin.now());
        }
        let revision = caller.store(&admin, object.clone()).await?;
        Ok((caller, Replaced { former, object, revision }))
    });
    let (caller, replaced) = stored.await?;
    let removed = replaced.former.iter().flat_map(|former| former.settings.keys());
    let removed =
        removed.filter(|key| !replaced.object.settings.expose().contains_key(*key) && !sent.contains(*key));
    let mut warnings = Vec::from_iter(removed.map(|key| removed_by_put(key)));
    if replaced.object.is_locked() && replaced.former.as_ref().is_some_and(|former| !former.is_locked()) {
        warnings.push(ownership::LOCKED_BY_SECRET.to_owned());
    }
    replaced.activate_or_undo(&caller).await?;
    warnings.extend(super::connector_checks::collision_warning(&caller, &tenant, &name));
    warnings.extend(super::connector_checks::alarm_warnings(&caller, &tenant, &name));
    let view = ConnectorView { warnings, ..one(&caller, &tenant, &name, false).await? };
    Ok(answer_of(200, view.revision, &view))
}

/// A stored change of a connector.
struct Replaced {
    former: Option<ConnectorObject>,
    object: ConnectorObject,
    revision: u64,
}

impl Replaced {
    /// Whether the change leaves the connector disabled and needs no further subscription.
    fn is_pause(&self, config: &Config) -> bool {
        let connector = |object: &ConnectorObject| Some(object.target(config).ok()?.connector);
        self.former.as_ref().and_then(connector).zip(connector(&self.object)).is_some_and(|(old, new)| {
            !new.keys.enabled && old.routes == new.routes && old.events == new.events
        })
    }

    async fn activate_or_undo(self, caller: &Caller) -> Result<(), Problem> {
        let admin = &caller.admin;
        let name = ConnectorName::new(&self.object.tenant, &self.object.name);
        match activate(admin, &name, self.revision).await {
            Ok(()) => Ok(()),
            // It must be possible to disable a connector that cannot start.
            Err(_) if self.is_pause(&admin.control.config()) => Ok(()),
            Err(error @ ActivationError::TimedOut) => Err(Problem::new(
                503,
                "slow",
                format!("the connector is stored, but {error}"),
                "check its state, and repeat the request before you rely on it",
            )),
            Err(ActivationError::Refused { error, new_session }) => {
                let what = match self.undo(caller, new_session).await {
                    Ok(()) => format!("change not applied: {error}"),
                    Err(problem) => format!("{error}; undoing the change failed: {}", problem.what),
                };
                let hint = "check the node rules, and the tenant's limits on sessions and subscriptions";
                Err(Problem::new(409, "not_started", what, hint))
            }
        }
    }

    async fn undo(self, caller: &Caller, new_session: bool) -> Result<(), Problem> {
        let (Replaced { former, object, revision }, who) = (self, caller.who.clone());
        let tenant = caller.tenant(&object.tenant)?;
        let undo = |admin: Arc<Admin>| async move {
            let names = [&*object.tenant, &*object.name];
            let current = admin.state().get::<ConnectorObject>(&names).map(|stored| stored.revision);
            if current != Some(revision) {
                return Err(Problem::overtaken());
            }
            let (mut batch, discard) = (admin.batch(&who), former.is_none() && new_session);
            match former {
                Some(former) => batch.put(&admin.state(), former)?,
                None => batch.delete(&object),
            }
            admin.commit(batch).await?;
            if discard { discard_backlog(&admin, tenant, &object.name).await } else { Ok(()) }
        };
        caller.requester().change(undo).await
    }
}

async fn discard_backlog(admin: &Admin, tenant: TenantId, name: &str) -> Result<(), Problem> {
    discard_session(admin, tenant, name).await.map_err(|error| {
        let what = format!("the connector was deleted, but its backlog was not: {error}");
        Problem::new(503, "backlog_left", what, format!("delete the session {}", client_id(name)))
    })
}

/// Creates or replaces a connector. It gets every matching message that is published after the response. If it cannot
/// subscribe, the request fails and changes nothing.
#[utoipa::path(put, path = "/api/v1/tenants/{tenant}/connectors/{name}", tag = "connectors", request_body = ConnectorSettings,
    params(("tenant" = String, Path, description = "The tenant"), ("name" = String, Path, description = "The connector")),
    responses((status = 200, body = ConnectorView), (status = "4XX", body = Problem)))]
async fn put_connector(
    caller: Caller,
    Names(names): Names<(String, String)>,
    Body(new): Body<ConnectorSettings>,
) -> Result<Response, Problem> {
    write(caller, names.into(), new.settings, false, Decisions::default()).await
}

/// Changes some of a connector's settings.
#[utoipa::path(patch, path = "/api/v1/tenants/{tenant}/connectors/{name}", tag = "connectors", request_body = ConnectorSettings,
    params(("tenant" = String, Path, description = "The tenant"), ("name" = String, Path, description = "The connector")),
    responses((status = 200, body = ConnectorView), (status = "4XX", body = Problem)))]
async fn patch_connector(
    caller: Caller,
    Names(names): Names<(String, String)>,
    Body(new): Body<ConnectorSettings>,
) -> Result<Response, Problem> {
    write(caller, names.into(), new.settings, true, Decisions::default()).await
}

/// Deletes a connector with its backlog and dead letters.
#[utoipa::path(delete, path = "/api/v1/tenants/{tenant}/connectors/{name}", tag = "connectors",
    params(("tenant" = String, Path, description = "The tenant"), ("name" = String, Path, description = "The connector")),
    responses((status = 204), (status = "4XX", body = Problem)))]
pub(super) async fn delete_connector(
    caller: Caller,
    Names((tenant, name)): Names<(String, String)>,
) -> Result<Response, Problem> {
    let id = caller.tenant(&tenant)?;
    may_change(&caller, &tenant, &name)?;
    let own = name.clone();
    let discard = move |admin: Arc<Admin>| async move { discard_backlog(&admin, id, &own).await };
    let requester = caller.duplicate();
    let check = move |_: &Admin, stored: Option<&ConnectorObject>| {
        stored.map_or(Ok(()), |object| ownership::check(&requester, object))
    };
    caller.delete::<ConnectorObject, _>("connector", &[&tenant, &name], check, discard).await
}
