//! Listeners.

use super::Routes;
use super::wire::{Body, Caller, Names, Page, Params, Part, answer, answer_of, page_of};
use crate::admin::Admin;
use crate::admin::doors::{DoorObject, DoorTls};
use crate::admin::problem::Problem;
use crate::config::{Endpoint, Listener};
use axum::response::Response;
use serde::Serialize;
use std::collections::BTreeMap;
use std::sync::Arc;
use utoipa_axum::routes;

/// A listener.
#[derive(Debug, Serialize, utoipa::ToSchema)]
pub struct ListenerView {
    pub name: String,
    /// `mqtt`, `mqtts`, `ws`, `wss` or `unix`.
    pub kind: &'static str,
    /// Addresses with ports, or the path of a unix socket.
    pub addresses: Vec<String>,
    pub tenant: Option<String>,
    pub allow_anonymous: bool,
    /// Who says who a client is, in the order in which they are asked.
    pub authenticators: Vec<&'static str>,
    /// The configuration file sets `authenticators`.
    pub chain_locked: bool,
    pub max_connections: usize,
    /// `store`: made by the API. `file`: of the configuration, and to be changed there.
    pub owner: &'static str,
    /// 0 for listeners of the file.
    pub revision: u64,
}

/// The revision of a listener from the file, of which the API can change only the chain.
fn chain_revision(admin: &Admin, name: &str) -> u64 {
    admin.state().chains.get(&[name.to_owned()][..]).map_or(0, |kept| kept.revision)
}

fn view(admin: &Admin, listener: &Listener, owner: &'static str, revision: u64) -> ListenerView {
    ListenerView {
        chain_locked: owner == "file" && !listener.automatic,
        name: listener.name.clone(),
        kind: listener.scheme(),
        addresses: match &listener.endpoint {
            Endpoint::Tcp { addresses, .. } => addresses.iter().map(ToString::to_string).collect(),
            Endpoint::Unix { path, .. } => vec![path.display().to_string()],
        },
        tenant: listener.tenant.clone(),
        allow_anonymous: listener.allow_anonymous,
        authenticators: admin.control.auth.chain(listener).iter().map(|a| a.as_str()).collect(),
        max_connections: listener.max_connections,
        owner,
        revision,
    }
}

/// All listeners by name.
pub fn all(admin: &Admin) -> BTreeMap<String, ListenerView> {
    let mut all = BTreeMap::new();
    for kept in admin.state().listeners.values() {
        if let Ok(listener) = kept.value.settings() {
            all.insert(listener.name.clone(), view(admin, &listener, "store", kept.revision));
        }
    }
    for listener in &admin.control.config().listeners {
        all.insert(
            listener.name.clone(),
            view(admin, listener, "file", chain_revision(admin, &listener.name)),
        );
    }
    all
}

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(list, create)).routes(routes!(delete)).routes(routes!(certificate))
}

/// Lists all listeners.
#[utoipa::path(get, path = "/api/v1/listeners", tag = "listeners", params(Part),
    responses((status = 200, body = Page<ListenerView>), (status = "4XX", body = Problem)))]
pub async fn list(caller: Caller, Params(part): Params<Part>) -> Result<Response, Problem> {
    caller.is_global()?;
    Ok(answer(200, &page_of(all(&caller.admin).into_iter(), &part)?))
}

/// Opens a listener. Clients can connect once the request returns.
#[utoipa::path(post, path = "/api/v1/listeners", tag = "listeners", request_body = DoorObject,
    responses((status = 201, body = ListenerView), (status = "4XX", body = Problem)))]
pub async fn create(caller: Caller, Body(door): Body<DoorObject>) -> Result<Response, Problem> {
    caller.is_global()?;
    caller.may_write()?;
    let view = caller
        .admin
        .clone()
        .change(|admin| async move {
            if all(&admin).contains_key(&door.name) {
                return Err(Problem::exists("listener", "choose another name, or remove it first").at("name"));
            }
            if let Some(tenant) = &door.tenant {
                caller.tenant(tenant)?;
            }
            let name = door.name.clone();
            // Files are read and sockets bound before anything is kept.
            let (at_work, wanted) = (admin.clone(), door.clone());
            let prepared = tokio::task::spawn_blocking(move || at_work.prepare_door(&wanted)).await;
            let open = prepared.map_err(|_| Problem::slow())??;
            let mut batch = admin.batch(&caller.who);
            batch.put(&admin.state(), door)?;
            admin.commit(batch).await?;
            admin.open_door(open)?;
            all(&admin).remove(&name).ok_or_else(|| Problem::missing("listener"))
        })
        .await?;
    Ok(answer_of(201, view.revision, &view))
}

/// Closes a listener. Its existing connections stay open.
#[utoipa::path(delete, path = "/api/v1/listeners/{name}", tag = "listeners",
    params(("name" = String, Path, description = "Listener name")),
    responses((status = 204), (status = "4XX", body = Problem)))]
pub async fn delete(caller: Caller, Names(name): Names<String>) -> Result<Response, Problem> {
    caller.is_global()?;
    let of = name.clone();
    let may = move |admin: &Admin, _: Option<&DoorObject>| owned_by_file(admin, &of);
    caller.remove("listener", &[&name], may).await
}

fn owned_by_file(admin: &Admin, name: &str) -> Result<(), Problem> {
    let config = admin.control.config();
    if config.listeners.iter().any(|l| l.name == name) {
        let key = format!("[listener.{name}]");
        return Err(Problem::of_file(&format!("listener {name}"), &key, config.file.as_deref()));
    }
    Ok(())
}

/// Replaces a listener's certificate and related TLS settings. Existing connections stay open; new
/// connections use the new certificate.
#[utoipa::path(put, path = "/api/v1/listeners/{name}/certificate", tag = "listeners", request_body = DoorTls,
    params(("name" = String, Path, description = "Listener name")),
    responses((status = 200, body = ListenerView), (status = "4XX", body = Problem)))]
pub async fn certificate(
    caller: Caller,
    Names(name): Names<String>,
    Body(tls): Body<DoorTls>,
) -> Result<Response, Problem> {
    caller.is_global()?;
    caller.may_write()?;
    let admin = Arc::clone(&caller.admin);
    let view = admin
        .change(|admin| async move {
            owned_by_file(&admin, &name)?;
            let kept = admin.state().get::<DoorObject>(&[&name]).cloned();
            let kept = kept.ok_or_else(|| Problem::missing("listener"))?;
            let asked = |tls: &DoorTls| tls.client_ca.is_some();
            if kept.value.tls.as_ref().is_some_and(|old| asked(old) != asked(&tls)) {
                let what = "client_ca cannot be added or removed while the listener is open";
                return Err(Problem::invalid(what, "delete the listener and create it again"));
            }
            let door = DoorObject { tls: Some(tls), ..kept.value };
            let (at_work, wanted) = (admin.clone(), door.clone());
            let prepared = tokio::task::spawn_blocking(move || at_work.prepare_certificates(&wanted)).await;
            let prepared = prepared.map_err(|_| Problem::slow())??;
            caller.keep(&admin, door).await?;
            prepared.apply();
            all(&admin).remove(&name).ok_or_else(|| Problem::missing("listener"))
        })
        .await?;
    Ok(answer_of(200, view.revision, &view))
}
