//! A connector as the API shows it, and a tenant's connectors on all edges.

use super::activity::{Activity, Counting, broker_drops};
use crate::owner::Owner;
use crate::wire::{Caller, Page, escape};
use crate::{nodes, ownership};
use axum::http::Method;
use mast_admin::Admin;
use mast_admin::objects::connector_name::ConnectorName;
use mast_admin::objects::connectors::ConnectorObject;
use mast_admin::resources::connectors::client_id;
use mast_admin::resources::connectors::shared::Definition;
use mast_base::model::problem::Problem;
use mast_config::connector::shared::unmarked_name;
use mast_config::given::Settings;
use mast_config::kind::Value as Setting;
use mast_config::secret::SecretSettings;
use mast_connector::{State, Target};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use utoipa::ToSchema;

#[derive(Serialize, Deserialize, ToSchema)]
pub(super) struct ConnectorView {
    /// In a tenant, the name of a shared connector starts with `@`.
    pub name: String,
    /// Such as `mqtt`, `http`, `kafka`, `nats` or `postgres`.
    pub r#type: String,
    /// `file`: the configuration sets it. `store`: this API does.
    pub owner: Owner,
    /// The operator manages it. The tenant cannot change it, and gets no `settings`, `last_error` or `ddl`.
    #[serde(default)]
    pub locked: bool,
    /// It is defined once for many tenants, under `/api/v1/connectors`.
    #[serde(default)]
    pub shared: bool,
    /// The keys that are set. Each secret is shown as `********`.
    #[schema(value_type = BTreeMap<String, Value>)]
    pub settings: SecretSettings,
    /// 0 for a connector of the file, and for a shared one within a tenant.
    pub revision: u64,
    /// The client ID of its session, for the session and queue routes.
    pub client_id: String,
    #[serde(flatten)]
    #[schema(inline)]
    pub activity: Activity,
    /// PostgreSQL without `columns`: the statement that creates the default table.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ddl: Option<String>,
    /// In the response to a change: its likely mistakes, such as stored keys that PUT removed because it omitted them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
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

/// `name` can be that of a shared connector within the tenant.
pub(crate) fn is_of_file(admin: &Admin, tenant: &str, name: &str) -> bool {
    let config = admin.control.config();
    match unmarked_name(name) {
        Some(shared) => config.shared_connectors.contains_key(shared),
        None => {
            config.connectors.iter().any(|connector| connector.tenant == tenant && connector.name == name)
        }
    }
}

impl ConnectorView {
    pub fn new(caller: &Caller, target: &Target, activity: Activity) -> ConnectorView {
        let admin = &caller.admin;
        let Target { tenant, connector, .. } = target;
        let name = &connector.name;
        let of_file = is_of_file(admin, tenant, name);
        let stored = admin
            .state()
            .get::<ConnectorObject>(&[tenant.as_str(), name.as_str()])
            .map(|stored| stored.revision);
        // File paths on the node are hidden from tenants.
        let shown =
            connector.shown.iter().filter(|(key, _)| caller.tenant.is_none() || !key.ends_with("_file"));
        ConnectorView {
            name: name.clone(),
            r#type: connector.kind.name().to_owned(),
            owner: if of_file { Owner::File } else { Owner::Store },
            locked: ownership::is_connector_locked(admin, tenant, name),
            shared: connector.is_shared,
            settings: Settings::from_iter(shown.map(|(key, value)| ((*key).to_owned(), json_of(value))))
                .into(),
            revision: if of_file { 0 } else { stored.unwrap_or(0) },
            client_id: client_id(name),
            activity,
            ddl: mast_connector::ddl(connector, None),
            warnings: Vec::new(),
        }
    }

    /// A shared connector as a whole. `name` has no mark.
    pub fn of_shared(
        caller: &Caller,
        name: &str,
        definition: &Definition,
        activity: Activity,
    ) -> ConnectorView {
        let view = ConnectorView::new(caller, definition.pool().target(), activity);
        let mut settings = view.settings.expose().clone();
        let selector = definition.selector();
        for (key, entries) in [("tenants", &selector.tenants), ("plans", &selector.plans)] {
            if !entries.is_empty() {
                settings.insert(key.to_owned(), json!(entries));
            }
        }
        let revision = definition.revision().unwrap_or(0);
        ConnectorView { name: name.to_owned(), settings: settings.into(), revision, ..view }
    }

    /// Adds another edge's view of the same connector.
    fn merge(&mut self, mut other: ConnectorView) {
        let runs_there = other.activity.state != State::Standby;
        let mut activity = std::mem::take(&mut self.activity);
        activity.merge(std::mem::take(&mut other.activity));
        if runs_there {
            *self = other;
        }
        self.activity = activity;
    }
}

/// The tenant's connectors, or the one with `name`, as the caller may see them.
pub(super) async fn views(
    caller: &Caller,
    tenant: &str,
    name: Option<&str>,
    forwarded: bool,
) -> Result<BTreeMap<String, ConnectorView>, Problem> {
    let mut all = complete_views(caller, tenant, name, forwarded).await?;
    // After the merge, so that it covers what the other edges have added.
    for view in all.values_mut() {
        view.locked = ownership::is_connector_locked(&caller.admin, tenant, &view.name);
        if view.locked && caller.tenant.is_some() {
            view.settings = SecretSettings::default();
            view.activity.last_error = None;
            view.activity.last_error_at = None;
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
    caller.tenant(tenant)?;
    let admin = &caller.admin;
    let local = admin.connectors.list(|own| own.tenant == tenant && name.is_none_or(|name| name == own.name));
    let activities = Activity::of_all(admin, &local, Counting::Everything).await;
    let mut all = BTreeMap::new();
    for ((target, _), activity) in local.iter().zip(activities) {
        all.insert(target.connector.name.clone(), ConnectorView::new(caller, target, activity));
    }
    if forwarded {
        return Ok(all);
    }
    let list = format!("/api/v1/tenants/{}/connectors", escape(tenant));
    let others: Vec<ConnectorView> = match name {
        Some(name) => {
            nodes::request_others(caller, Method::GET, format!("{list}/{}", escape(name))).await.body
        }
        None => {
            let pages =
                nodes::request_others::<Page<_>>(caller, Method::GET, format!("{list}?limit=1000")).await;
            pages.body.into_iter().flat_map(|page| page.items).collect()
        }
    };
    for other in others {
        match all.get_mut(&other.name) {
            Some(own) => own.merge(other),
            None => drop(all.insert(other.name.clone(), other)),
        }
    }
    let names = Vec::from_iter(all.keys().map(|name| ConnectorName::new(tenant, name)));
    for (connector, count) in broker_drops(admin, &names).await? {
        if let Some(view) = all.get_mut(&connector.name) {
            view.activity.dropped += count;
        }
    }
    Ok(all)
}

/// The messages that a connector has yet to deliver, on whichever edge it runs.
pub(crate) async fn backlog_of(caller: &Caller, tenant: &str, name: &str) -> Result<Option<u64>, Problem> {
    Ok(one(caller, tenant, name, false).await?.activity.backlog)
}

/// A connector's state, and its last error while it is retrying or rejecting.
pub(crate) async fn state_of(
    caller: &Caller,
    tenant: &str,
    name: &str,
) -> Result<(State, Option<String>), Problem> {
    let activity = one(caller, tenant, name, false).await?.activity;
    let is_failing = activity.state == State::Retrying || activity.rejecting;
    Ok((activity.state, if is_failing { activity.last_error } else { None }))
}

pub(super) async fn one(
    caller: &Caller,
    tenant: &str,
    name: &str,
    forwarded: bool,
) -> Result<ConnectorView, Problem> {
    views(caller, tenant, Some(name), forwarded)
        .await?
        .remove(name)
        .ok_or_else(|| Problem::missing("connector"))
}
