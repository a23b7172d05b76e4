//! Listeners created through the API. They are stored, and reopened at every start.

use super::closed_listeners::{self, ClosedListeners};
use crate::Admin;
use crate::changes::reconcile::{Cause, Resource};
use crate::objects::listener_tls::ListenerTls;
use crate::objects::listeners::{ListenerKind, ListenerObject};
use mast_base::model::problem::Problem;
use mast_base::sync::lock;
use mast_base::task;
use mast_config::{Authenticator, Endpoint, Listener, ListenerClients, TlsFiles, WsSettings};
use mast_net::listen::OpenListener;
use mast_net::listen::bind;
use mast_net::listen::tls::{PreparedTls, TlsError, TlsListener};
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex};
use tokio::task::JoinHandle;

/// A listener that is open.
struct RunningListener {
    settings: Listener,
    loops: Vec<JoinHandle<()>>,
    tls: Option<Arc<TlsListener>>,
}

/// The runtime state of the stored listeners, by name: those that are open, and those that failed to open.
#[derive(Default)]
pub struct StoredListeners {
    open: Mutex<BTreeMap<String, RunningListener>>,
    pub(crate) closed: ClosedListeners,
}

impl StoredListeners {
    /// The TLS listeners by name.
    pub(crate) fn tls_listeners(&self) -> Vec<(String, Arc<TlsListener>)> {
        mast_base::sync::lock(&self.open)
            .iter()
            .filter_map(|(name, open)| Some((name.clone(), open.tls.clone()?)))
            .collect()
    }

    /// A message for each listener that is closed, or could not load its latest TLS files.
    pub fn failures(&self) -> Vec<String> {
        let tls_listeners = self.tls_listeners();
        tls_listeners
            .iter()
            .filter_map(|(name, tls)| tls.failure_message(name))
            .chain(self.closed_messages())
            .collect()
    }

    pub fn closed_messages(&self) -> impl Iterator<Item = String> {
        self.closed.causes().into_iter().map(|(name, cause)| format!("listener {name} is not open: {cause}"))
    }

    /// Closes a listener. Existing connections stay open. Once this returns, its addresses are free.
    pub async fn close(&self, name: &str) {
        self.closed.remove(name);
        let open = lock(&self.open).remove(name);
        for accept in open.into_iter().flat_map(|open| open.loops) {
            accept.abort();
            // The task holds the socket until it ends. The join error only reports the abort.
            accept.await.unwrap_or_default();
        }
    }

    /// Closes all stored listeners.
    pub fn close_all(&self) {
        self.closed.clear();
        let all = std::mem::take(&mut *lock(&self.open));
        all.into_values().flat_map(|open| open.loops).for_each(|accept| accept.abort());
    }

    /// Whether the open listener of this name differs from `wanted` only in settings that can change in place: its TLS
    /// settings and authenticators.
    fn can_update_in_place(&self, wanted: &Listener) -> bool {
        let fixed = |listener: &Listener| Listener {
            tls: None,
            authenticators: Vec::new(),
            automatic: false,
            ..listener.clone()
        };
        let open = lock(&self.open);
        let open = open.get(&wanted.name).map(|open| &open.settings);
        open.is_some_and(|open| open.tls.is_some() == wanted.tls.is_some() && fixed(open) == fixed(wanted))
    }

    pub fn is_open(&self, name: &str) -> bool {
        lock(&self.open).contains_key(name)
    }

    /// A listener's TLS state, if it is open and uses TLS.
    fn tls(&self, name: &str) -> Option<Arc<TlsListener>> {
        lock(&self.open).get(name)?.tls.clone()
    }
}

/// Points at the request field whose file is at fault.
fn unusable(error: &TlsError, files: &TlsFiles) -> Problem {
    let field = match error {
        TlsError::File { path, .. } if files.crl.as_ref() == Some(path) => "crl",
        TlsError::File { path, .. } if files.client_ca.as_ref() == Some(path) => "client_ca",
        TlsError::File { .. } | TlsError::Pair { .. } | TlsError::Setup(_) => "cert",
    };
    Problem::invalid(error.to_string(), "correct the files, or use different ones").at(field)
}

/// Parses an authenticator chain. An empty list means all authenticators, in the default order.
pub fn chain_of(names: &[String]) -> Result<Vec<Authenticator>, Problem> {
    let mut chain = Vec::new();
    for name in names {
        let found = Authenticator::ALL.into_iter().find(|a| a.as_str() == name);
        match found.filter(|a| !chain.contains(a)) {
            Some(authenticator) => chain.push(authenticator),
            None => {
                let message =
                    "valid authenticators are certificate, jwt, password and http, each at most once";
                return Err(
                    Problem::invalid(message, "omit authenticators to use all of them").at("authenticators")
                );
            }
        }
    }
    Ok(if chain.is_empty() { Authenticator::ALL.to_vec() } else { chain })
}

impl ListenerObject {
    /// Validates the record, and converts it to the settings that the acceptor uses.
    pub fn settings(&self) -> Result<Listener, Problem> {
        let good = |b: u8| b.is_ascii_alphanumeric() || b == b'_' || b == b'-';
        if self.name.is_empty() || self.name.len() > 64 || !self.name.bytes().all(good) {
            return Err(Problem::invalid(
                "a listener's name must be 1 to 64 characters from A-Z, a-z, 0-9, _ and -",
                "choose another name",
            )
            .at("name"));
        }
        if self.bind.is_empty() || self.bind.len() > 16 || self.port == 0 {
            let message = "a listener requires 1 to 16 addresses in bind, and a port";
            return Err(Problem::invalid(message, "set both, for example \"0.0.0.0\" and 1884").at("bind"));
        }
        let mut addresses = Vec::new();
        for text in &self.bind {
            let ip: IpAddr = text.parse().map_err(|_| {
                Problem::invalid("bind contains an invalid IP address", "write addresses without a port")
                    .at("bind")
            })?;
            addresses.push(SocketAddr::new(ip, self.port));
        }
        let ws =
            (self.kind == ListenerKind::Ws).then(|| WsSettings { path: String::new(), origins: Vec::new() });
        Ok(Listener {
            name: self.name.clone(),
            endpoint: Endpoint::Tcp { addresses, optional_v6: false },
            ws,
            tls: self.tls.as_ref().map(ListenerTls::files).transpose()?,
            proxy: None,
            proxy_identity: false,
            max_connections: self.max_connections,
            allow_anonymous: self.allow_anonymous,
            is_anonymous_by_default: false,
            tenant: self.tenant.clone(),
            authenticators: chain_of(&self.authenticators)?,
            automatic: self.authenticators.is_empty(),
            password_file: None,
            acl_file: None,
            accepts_services: false,
            clients: ListenerClients::NONE,
        })
    }
}

/// Validated certificates that are not active yet.
pub struct NewCertificates(Arc<TlsListener>, PreparedTls);

impl NewCertificates {
    /// Uses the certificates for new handshakes. Existing connections stay open.
    pub fn apply(self) {
        self.0.apply(self.1);
    }
}

impl Resource for ListenerObject {
    async fn reconcile(admin: &Arc<Admin>, cause: Cause<'_>) -> Result<(), Problem> {
        match cause {
            Cause::Ready => {
                admin.open_listeners();
                task::spawn(closed_listeners::retry(Arc::downgrade(admin)));
            }
            // A local request opens the sockets that it bound before the commit.
            Cause::Local(_) => {
                for name in cause.deleted::<Self>(admin).concat() {
                    admin.listeners().close(&name).await;
                }
            }
            Cause::Remote(_) => {
                for name in cause.changed::<Self>().concat() {
                    admin.follow_listener(&name).await;
                }
            }
            Cause::Startup | Cause::Reload | Cause::TenantDeleted(_) => {}
        }
        if cause.changes_state() {
            admin.apply_chains();
        }
        Ok(())
    }
}

impl Admin {
    /// Binds a listener's sockets and reads its certificates, without accepting clients yet.
    pub fn prepare_listener(&self, listener: &ListenerObject) -> Result<OpenListener, Problem> {
        let settings = listener.settings()?;
        let config = self.control.config();
        let max_chain = usize::try_from(config.limits.max_cert_chain).unwrap_or(usize::MAX);
        let tls = match &settings.tls {
            Some(files) => Some(Arc::new(
                TlsListener::load(files, settings.ws.is_some(), max_chain)
                    .map_err(|e| unusable(&e, files))?,
            )),
            None => None,
        };
        let opened = bind::open(&settings).and_then(|sockets| {
            bind::listen(&settings, &sockets, config.limits.backlog)?;
            Ok(sockets)
        });
        let sockets = opened.map_err(|e| {
            Problem::new(409, "cannot_listen", e.to_string(), "choose another address or port")
        })?;
        Ok(OpenListener { settings, sockets, tls })
    }

    /// Starts accepting clients on a prepared listener.
    pub fn open_listener(&self, open: OpenListener) -> Result<(), Problem> {
        let (settings, tls) = (open.settings.clone(), open.tls.clone());
        let loops = self.control.listen(open).map_err(|e| {
            Problem::new(503, "cannot_listen", e.to_string(), "check the open file limit, and try again")
        })?;
        self.listeners().closed.remove(&settings.name);
        lock(&self.listeners().open).insert(settings.name.clone(), RunningListener { settings, loops, tls });
        Ok(())
    }

    /// Loads and validates new certificates for a listener. Blocks while reading files.
    ///
    /// # Errors
    /// The certificates are unusable, or the listener is not open or does not use TLS.
    pub fn prepare_certificates(&self, listener: &ListenerObject) -> Result<NewCertificates, Problem> {
        let Some(tls) = self.listeners().tls(&listener.name) else {
            let message = "this listener is not open, or does not use TLS";
            return Err(Problem::invalid(message, "delete it and create it again with tls"));
        };
        let files = listener.tls.as_ref().map(ListenerTls::files).transpose()?;
        let files = files.ok_or_else(|| Problem::missing("certificate"))?;
        let prepared = tls.prepare(&files).map_err(|e| unusable(&e, &files))?;
        Ok(NewCertificates(tls, prepared))
    }

    /// Like [`Admin::prepare_certificates`], but only checks the files if the listener is not open on this node.
    pub fn prepare_update(&self, listener: &ListenerObject) -> Result<Option<NewCertificates>, Problem> {
        match listener.settings()?.tls {
            Some(files) if !self.listeners().is_open(&listener.name) => {
                TlsListener::load(&files, false, 0).map(|_| None).map_err(|e| unusable(&e, &files))
            }
            Some(_) | None => self.prepare_certificates(listener).map(Some),
        }
    }

    /// Reloads the certificate files of all stored listeners.
    pub fn reload_certificates(&self) {
        let listeners: Vec<ListenerObject> =
            self.state().listeners.values().map(|stored| stored.value.clone()).collect();
        listeners.iter().for_each(|listener| self.renew_certificates(listener));
    }

    /// Loads and applies a listener's current certificates, if it is open and uses TLS.
    fn renew_certificates(&self, listener: &ListenerObject) {
        let Some(tls) = self.listeners().tls(&listener.name).filter(|_| listener.tls.is_some()) else {
            return;
        };
        match self.prepare_certificates(listener) {
            Ok(new) => new.apply(),
            Err(problem) => {
                mast_base::error!(
                    listener = listener.name,
                    "failed to update the listener's certificates; keeping the previous ones: {}",
                    problem.message
                );
                tls.report_failure(problem.message);
            }
        }
    }

    /// Applies another node's change to a listener: opens it, updates it in place, or closes it.
    async fn follow_listener(&self, name: &str) {
        let listener = self.state().get::<ListenerObject>(&[name]).map(|stored| stored.value.clone());
        match listener {
            Some(listener)
                if listener.settings().is_ok_and(|wanted| self.listeners().can_update_in_place(&wanted)) =>
            {
                self.renew_certificates(&listener);
            }
            Some(listener) => {
                self.listeners().close(name).await;
                self.open_stored_listener(&listener);
            }
            None => self.listeners().close(name).await,
        }
    }

    /// Opens all stored listeners. A failure to open one does not affect the others.
    pub fn open_listeners(&self) {
        let listeners: Vec<ListenerObject> =
            self.state().listeners.values().map(|stored| stored.value.clone()).collect();
        listeners.iter().for_each(|listener| self.open_stored_listener(listener));
    }

    /// Opens a stored listener. A failure is logged, and retried in the background.
    pub fn open_stored_listener(&self, listener: &ListenerObject) {
        if self.control.config().listeners.iter().any(|l| l.name == listener.name) {
            self.listeners().closed.remove(&listener.name);
            mast_base::error!(
                listener = listener.name,
                "the configuration defines a listener with the same name, which takes precedence"
            );
            return;
        }
        match self.prepare_listener(listener).and_then(|open| self.open_listener(open)) {
            Ok(()) => {
                mast_base::info!(
                    listener = listener.name,
                    port = listener.port,
                    "listening (created through the API)"
                )
            }
            Err(problem) => {
                if self.listeners().closed.insert(&listener.name, &problem.message) {
                    mast_base::error!(
                        listener = listener.name,
                        problem = problem.message,
                        "failed to open listener; retrying"
                    );
                }
            }
        }
    }
}
