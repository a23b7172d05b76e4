//! Routes that list, create, update and delete listeners.

use super::Routes;
use super::owner::Owner;
use super::wire::{Body, Caller, Names, Page, Params, Part, json_response, json_with_etag, page_of};
use crate::routing::routes;
use axum::response::Response;
use mast_admin::Admin;
use mast_admin::objects::listener_tls::ListenerTls;
use mast_admin::objects::listener_tls::{TlsView, invalid_body, warning};
use mast_admin::objects::listeners::ListenerObject;
use mast_base::model::problem::Problem;
use mast_base::task;
use mast_config::{Endpoint, Listener, TlsFiles};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;
use utoipa::openapi::{ObjectBuilder, Ref, RefOr, Schema};
use utoipa::{PartialSchema, ToSchema};

/// A listener.
#[derive(Debug, Serialize, utoipa::ToSchema)]
pub(super) struct ListenerView {
    pub name: String,
    /// `mqtt`, `mqtts`, `ws`, `wss` or `unix`.
    pub kind: &'static str,
    /// Addresses with ports, or the path of a unix socket.
    pub addresses: Vec<String>,
    pub tenant: Option<String>,
    pub allow_anonymous: bool,
    /// The active authenticators, in evaluation order.
    pub authenticators: Vec<&'static str>,
    /// The configuration file sets `authenticators`.
    pub chain_locked: bool,
    pub max_connections: usize,
    /// `store`: created through the API. `file`: defined in the configuration file, and changed only there.
    pub owner: Owner,
    /// 0 for listeners of the configuration file.
    pub revision: u64,
    /// The chain as it was set, including authenticators that are off; empty means all. `authenticators` is its effect.
    configured_authenticators: Vec<String>,
    /// Null for a listener without TLS.
    tls: Option<TlsView>,
    /// When its certificate expires, in milliseconds since the epoch. Null without TLS.
    certificate_expires: Option<u64>,
    /// Settings that accept more clients than they seem to, a failure to open, and changes that need a restart.
    warnings: Vec<String>,
}

impl ListenerView {
    pub fn respond(&self, status: u16) -> Response {
        json_with_etag(status, self.revision, self)
    }
}

/// The fields of an update. They stay JSON because null and an absent field differ.
#[derive(Deserialize)]
#[serde(transparent)]
struct ListenerUpdate(Map<String, Value>);

impl PartialSchema for ListenerUpdate {
    fn schema() -> RefOr<Schema> {
        ObjectBuilder::new().property("tls", Ref::from_schema_name(ListenerTls::name())).into()
    }
}

impl ToSchema for ListenerUpdate {}

fn addresses_of(listener: &Listener) -> Vec<String> {
    match &listener.endpoint {
        Endpoint::Tcp { addresses, .. } => addresses.iter().map(ToString::to_string).collect(),
        Endpoint::Unix { path, .. } => vec![path.display().to_string()],
    }
}

/// Shows the sockets in use, if a reload has changed those of a listener of the configuration file.
fn show_pending_change(details: &mut ListenerView, opened: Option<&Listener>, wanted: Option<&Listener>) {
    let warning = match wanted {
        Some(wanted) if opened.is_some_and(|opened| opened.has_same_sockets(wanted)) => return,
        Some(wanted) => {
            format!(
                "after a restart, it listens on {} for {}",
                addresses_of(wanted).join(", "),
                wanted.scheme()
            )
        }
        None => "it is no longer in the configuration, and closes at the next restart".to_owned(),
    };
    details.warnings.push(warning);
    details.addresses = opened.map(addresses_of).unwrap_or_default();
    if let Some(opened) = opened {
        details.kind = opened.scheme();
    }
}

/// Describes a listener. `chain` is the authenticator chain that was set through the API.
fn view(admin: &Admin, listener: &Listener, owner: Owner, revision: u64, chain: Vec<String>) -> ListenerView {
    let chain_locked = owner == Owner::File && !listener.automatic;
    // The file requires client certificates by default, even without `client_ca`.
    let checked = listener.tls.as_ref().filter(|tls| owner == Owner::Store || tls.client_ca.is_some());
    let closed = owner == Owner::Store && !admin.listeners().is_open(&listener.name);
    let closed = closed.then_some("the listener is not open on this node; its log has the cause");
    let is_relative = |tls: &TlsFiles| {
        let pair = [&tls.cert, &tls.key].into_iter().filter(|_| tls.given.is_none());
        pair.chain(&tls.client_ca).chain(&tls.crl).any(|path| path.is_relative())
    };
    let relative = (owner == Owner::Store && listener.tls.as_ref().is_some_and(is_relative)).then_some(
        "a relative path depends on the directory that the broker is started in; use absolute paths",
    );
    ListenerView {
        name: listener.name.clone(),
        kind: listener.scheme(),
        addresses: addresses_of(listener),
        tenant: listener.tenant.clone(),
        allow_anonymous: listener.allow_anonymous
            && admin.control.auth.anonymous().refusal(&listener.name).is_none(),
        authenticators: admin.control.auth.chain(listener).iter().map(|a| a.as_str()).collect(),
        chain_locked,
        max_connections: listener.max_connections,
        owner,
        revision,
        configured_authenticators: if chain_locked {
            listener.authenticators.iter().map(|a| a.as_str().to_owned()).collect()
        } else {
            chain
        },
        tls: listener.tls.as_ref().map(TlsView::new),
        certificate_expires: None,
        warnings: checked
            .and_then(warning)
            .into_iter()
            .chain(closed)
            .chain(relative)
            .map(str::to_owned)
            .collect(),
    }
}

fn named<'a>(listeners: &'a [Listener], name: &str) -> Option<&'a Listener> {
    listeners.iter().find(|listener| listener.name == name)
}

/// All listeners by name.
pub(super) fn all(admin: &Admin) -> BTreeMap<String, ListenerView> {
    let (config, state, mut all) = (admin.control.config(), admin.state(), BTreeMap::new());
    for stored in state.listeners.values() {
        if let Ok(listener) = stored.value.settings() {
            let chain = stored.value.authenticators.clone();
            all.insert(listener.name.clone(), view(admin, &listener, Owner::Store, stored.revision, chain));
        }
    }
    let opened = admin.control.opened_listeners();
    let is_removed = |listener: &&Listener| named(&config.listeners, &listener.name).is_none();
    for listener in config.listeners.iter().chain(opened.iter().filter(is_removed)) {
        // For a configured listener, the API can change only the chain, so the chain's revision is the listener's.
        let stored = state.chains.get(std::slice::from_ref(&listener.name));
        let (revision, chain) =
            stored.map(|chain| (chain.revision, chain.value.authenticators.clone())).unwrap_or_default();
        let mut details = view(admin, listener, Owner::File, revision, chain);
        show_pending_change(
            &mut details,
            named(opened, &listener.name),
            named(&config.listeners, &listener.name),
        );
        all.insert(listener.name.clone(), details);
    }
    for (name, expires_secs) in admin.certificates() {
        all.get_mut(&name)
            .into_iter()
            .for_each(|listener| listener.certificate_expires = Some(1000 * expires_secs));
    }
    all
}

pub(super) fn details(admin: &Admin, name: &str) -> Result<ListenerView, Problem> {
    all(admin).remove(name).ok_or_else(|| Problem::missing("listener"))
}

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(list, create))
        .routes(routes!(show_listener, update_listener, delete))
        .routes(routes!(certificate))
}

/// Lists all listeners.
#[utoipa::path(get, path = "/api/v1/listeners", tag = "listeners", params(Part),
    responses((status = 200, body = Page<ListenerView>), (status = "4XX", body = Problem)))]
pub async fn list(caller: Caller, Params(part): Params<Part>) -> Result<Response, Problem> {
    caller.is_global()?;
    Ok(json_response(200, &page_of(all(&caller.admin).into_iter(), &part)?))
}

/// Returns a listener. The response never contains its private key.
#[utoipa::path(get, path = "/api/v1/listeners/{name}", tag = "listeners", operation_id = "listeners_show",
    params(("name" = String, Path, description = "Listener name")),
    responses((status = 200, body = ListenerView), (status = "4XX", body = Problem)))]
async fn show_listener(caller: Caller, Names(name): Names<String>) -> Result<Response, Problem> {
    caller.is_global()?;
    Ok(details(&caller.admin, &name)?.respond(200))
}

/// Opens a listener. Clients can connect once the request returns.
#[utoipa::path(post, path = "/api/v1/listeners", tag = "listeners", request_body = ListenerObject,
    responses((status = 201, body = ListenerView), (status = "4XX", body = Problem)))]
pub async fn create(caller: Caller, Body(listener): Body<ListenerObject>) -> Result<Response, Problem> {
    caller.is_global()?;
    caller.may_write()?;
    let view = caller
        .requester()
        .change(|admin| async move {
            if all(&admin).contains_key(&listener.name) {
                return Err(Problem::exists("listener", "choose another name, or remove it first").at("name"));
            }
            if let Some(tenant) = &listener.tenant {
                caller.tenant(tenant)?;
            }
            let name = listener.name.clone();
            // Files are read and sockets bound before the commit, so that a failure stores nothing.
            let (worker, wanted) = (admin.clone(), listener.clone());
            let prepared = task::spawn_blocking(move || worker.prepare_listener(&wanted)).await;
            let open = prepared.map_err(|_| Problem::slow())??;
            let mut batch = admin.batch(&caller.who);
            batch.put(&admin.state(), listener)?;
            admin.commit(batch).await?;
            admin.open_listener(open)?;
            details(&admin, &name)
        })
        .await?;
    Ok(view.respond(201))
}

/// Closes a listener. Its existing connections stay open.
#[utoipa::path(delete, path = "/api/v1/listeners/{name}", tag = "listeners",
    params(("name" = String, Path, description = "Listener name")),
    responses((status = 204), (status = "4XX", body = Problem)))]
pub async fn delete(caller: Caller, Names(name): Names<String>) -> Result<Response, Problem> {
    caller.is_global()?;
    let of = name.clone();
    let check = move |admin: &Admin, _: Option<&ListenerObject>| owned_by_file(admin, &of);
    caller.remove("listener", &[&name], check).await
}

pub(super) fn owned_by_file(admin: &Admin, name: &str) -> Result<(), Problem> {
    let config = admin.control.config();
    if config.listeners.iter().any(|l| l.name == name) {
        let key = format!("[listener.{name}]");
        return Err(Problem::of_file(&format!("listener {name}"), &key, config.file.as_deref()));
    }
    Ok(())
}

/// Changes the TLS settings that the request names, such as the certificate, and keeps the others. Existing connections
/// stay open unless the CRL revokes their certificate.
#[utoipa::path(put, path = "/api/v1/listeners/{name}/certificate", tag = "listeners", request_body = ListenerTls,
    params(("name" = String, Path, description = "Listener name")),
    responses((status = 200, body = ListenerView), (status = "4XX", body = Problem)))]
async fn certificate(
    caller: Caller,
    Names(name): Names<String>,
    Body(changes): Body<Map<String, Value>>,
) -> Result<Response, Problem> {
    change(caller, name, Map::from_iter([("tls".to_owned(), Value::Object(changes))])).await
}

/// Changes the fields of `tls` that the request names. Other fields of the listener may be sent back unchanged. Existing
/// connections stay open unless the CRL revokes their certificate.
#[utoipa::path(patch, path = "/api/v1/listeners/{name}", tag = "listeners", request_body = ListenerUpdate,
    operation_id = "listeners_update",
    params(("name" = String, Path, description = "Listener name")),
    responses((status = 200, body = ListenerView), (status = "4XX", body = Problem)))]
async fn update_listener(
    caller: Caller,
    Names(name): Names<String>,
    Body(update): Body<ListenerUpdate>,
) -> Result<Response, Problem> {
    change(caller, name, update.0).await
}

/// The changes to `tls` among the fields of an update. Any other difference from `current` is an error.
fn tls_changes(current: &ListenerView, fields: Map<String, Value>) -> Result<Map<String, Value>, Problem> {
    let (current, mut changes) = (json!(current), Map::new());
    for (field, value) in fields {
        match (field.as_str(), current.get(&field), value) {
            ("tls", Some(Value::Object(_)), Value::Object(tls)) => changes = tls,
            ("revision" | "warnings" | "certificate_expires", ..) => {}
            (_, Some(own), value) if *own == value => {}
            ("services", None, _) => {
                return Err(invalid_body(&"only a listener of the configuration file can have `services`"));
            }
            (_, None, _) => return Err(invalid_body(&format_args!("unknown field `{field}`"))),
            ("authenticators" | "configured_authenticators", ..) => {
                let hint = "use `mast authenticator chain`, or PUT /api/v1/listeners/{name}/authenticators";
                return Err(Problem::invalid("this request cannot change the authenticators", hint));
            }
            ("tls", ..) => {
                let message = "TLS cannot be turned on or off while the listener is open";
                return Err(Problem::invalid(message, "delete the listener and create it again"));
            }
            _ => {
                let message = format!("{field} cannot be changed while the listener is open");
                return Err(Problem::invalid(message, "delete the listener and create it again"));
            }
        }
    }
    Ok(changes)
}

async fn change(caller: Caller, name: String, fields: Map<String, Value>) -> Result<Response, Problem> {
    caller.is_global()?;
    caller.may_write()?;
    let admin = Arc::clone(&caller.admin);
    let listener = admin
        .change(|admin| async move {
            owned_by_file(&admin, &name)?;
            let stored = admin.state().get::<ListenerObject>(&[&name]).cloned();
            let stored = stored.ok_or_else(|| Problem::missing("listener"))?;
            caller.check_match(stored.revision)?;
            let changes = tls_changes(&details(&admin, &name)?, fields)?;
            if let Some(tls) = &stored.value.tls {
                let listener = ListenerObject { tls: Some(tls.updated(changes)?), ..stored.value.clone() };
                let (worker, wanted) = (admin.clone(), listener.clone());
                let prepared = task::spawn_blocking(move || worker.prepare_update(&wanted)).await;
                let prepared = prepared.map_err(|_| Problem::slow())??;
                if listener != stored.value {
                    caller.store(&admin, listener.clone()).await?;
                }
                match prepared {
                    Some(certificates) => certificates.apply(),
                    None => admin.open_stored_listener(&listener),
                }
            }
            details(&admin, &name)
        })
        .await?;
    Ok(listener.respond(200))
}
