//! Builds the listeners from the `[listener.*]` and `[tls]` sections and the defaults.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    path::PathBuf,
};

use super::{
    error::Origin,
    http_auth::HttpAuth,
    identity::{self, Authenticator, Available, Jwt, Tenant},
    invalid,
    keys::{Auth, ListenerKeys, ListenerKind, Proxy, ProxyMode, Tls, UsernameFrom},
    kind::Switch,
    layers::Layers,
    listener_clients::{self, ListenerClients},
    postgres_auth::PostgresAuth,
    transport::{PemPair, ProxyPolicy},
};
use mast_core::authz::Network;

/// A listener's TLS files and options, including those inherited from `[tls]`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsFiles {
    pub cert: PathBuf,
    pub key: PathBuf,
    /// A certificate and key held in memory, used instead of the files `cert` and `key`.
    pub given: Option<PemPair>,
    pub client_ca: Option<PathBuf>,
    pub crl: Option<PathBuf>,
    pub require_client_cert: bool,
    pub username_from: UsernameFrom,
    pub alpn_required: bool,
    /// The largest record to send, in bytes before encryption.
    pub max_record_size: u32,
    /// Accept X.509 version 1 client certificates signed directly by a CA in `client_ca`.
    pub allow_v1_client_certs: bool,
}

/// Where a listener listens.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Endpoint {
    /// One or more TCP addresses. With `optional_v6`, binding an IPv6 address may fail, as on a machine without IPv6.
    Tcp {
        addresses: Vec<SocketAddr>,
        optional_v6: bool,
    },
    Unix {
        path: PathBuf,
        mode: u32,
    },
}

impl Endpoint {
    /// Whether the two endpoints cannot both be bound. Port 0 never conflicts, because the system picks a free port.
    fn conflicts_with(&self, other: &Endpoint) -> bool {
        let same = |a: &SocketAddr, b: &SocketAddr| {
            let any = a.ip().is_unspecified() || b.ip().is_unspecified();
            a.port() == b.port() && a.port() > 0 && a.is_ipv4() == b.is_ipv4() && (any || a.ip() == b.ip())
        };
        match (self, other) {
            (Endpoint::Tcp { addresses: a, .. }, Endpoint::Tcp { addresses: b, .. }) => {
                a.iter().any(|a| b.iter().any(|b| same(a, b)))
            }
            (Endpoint::Unix { path: a, .. }, Endpoint::Unix { path: b, .. }) => a == b,
            (Endpoint::Tcp { .. }, Endpoint::Unix { .. }) | (Endpoint::Unix { .. }, Endpoint::Tcp { .. }) => {
                false
            }
        }
    }
}

/// A listener's WebSocket settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WsSettings {
    pub path: String,
    pub origins: Vec<String>,
}

/// One listener, ready to be opened.
#[derive(Debug, Clone, PartialEq)]
pub struct Listener {
    pub name: String,
    pub endpoint: Endpoint,
    pub ws: Option<WsSettings>,
    pub tls: Option<TlsFiles>,
    pub proxy: Option<ProxyPolicy>,
    /// Trust the client certificate that a PROXY v2 header reports.
    pub proxy_identity: bool,
    /// 0 means no limit for this listener.
    pub max_connections: usize,
    pub allow_anonymous: bool,
    /// No setting asks for its anonymous access, which therefore ends with its tenant's first user.
    pub is_anonymous_by_default: bool,
    pub tenant: Option<String>,
    /// The authenticator chain, in evaluation order.
    pub authenticators: Vec<Authenticator>,
    /// No chain was configured, so every available authenticator is used, including those added at runtime.
    pub automatic: bool,
    /// Replaces all other users on this listener.
    pub password_file: Option<PathBuf>,
    /// Replaces the tenant's access control list for this listener's clients.
    pub acl_file: Option<PathBuf>,
    pub accepts_services: bool,
    pub clients: ListenerClients,
}

impl Listener {
    /// Whether a reload can turn it into `other`. A new name, address or transport needs a restart.
    pub fn has_same_sockets(&self, other: &Listener) -> bool {
        self.name == other.name
            && self.endpoint == other.endpoint
            && self.tls.is_some() == other.tls.is_some()
            && self.ws.is_some() == other.ws.is_some()
    }

    /// `mqtt`, `mqtts`, `ws`, `wss` or `unix`.
    pub fn scheme(&self) -> &'static str {
        match (&self.endpoint, &self.ws, &self.tls) {
            (Endpoint::Unix { .. }, _, _) => "unix",
            (Endpoint::Tcp { .. }, None, None) => "mqtt",
            (Endpoint::Tcp { .. }, None, Some(_)) => "mqtts",
            (Endpoint::Tcp { .. }, Some(_), None) => "ws",
            (Endpoint::Tcp { .. }, Some(_), Some(_)) => "wss",
        }
    }

    /// Whether only this machine can reach it.
    pub fn local_only(&self) -> bool {
        match &self.endpoint {
            Endpoint::Unix { .. } => true,
            Endpoint::Tcp { addresses, .. } => addresses.iter().all(|a| a.ip().is_loopback()),
        }
    }
}

/// The parts of the configuration that apply to all listeners.
pub(super) struct Shared<'a> {
    pub auth: &'a Auth,
    pub tls: &'a Tls,
    pub jwt: &'a Jwt,
    pub http: &'a HttpAuth,
    pub sections: &'a BTreeMap<String, Tenant>,
    pub postgres: &'a PostgresAuth,
    pub has_services: bool,
}

/// Builds all listeners. Errors are added to `layers`, and warnings about settings without effect to `remarks`.
pub(super) fn build(
    layers: &mut Layers,
    shared: &Shared<'_>,
    port_flag: Option<u16>,
    remarks: &mut Vec<String>,
) -> Vec<Listener> {
    let mut raw = Vec::new();
    for name in layers.names("listener") {
        raw.extend(RawListener::read(layers, &name));
    }
    let keeps_plain_local = raw.is_empty() && shared.tls.cert.is_some();
    if raw.is_empty() {
        raw = default_listeners(shared.tls.cert.is_some(), port_flag.is_some());
    }
    for listener in raw.iter_mut().filter(|listener| !listener.has_own_tls()) {
        listener.inherit_tls(layers, shared.tls);
    }
    let mut moved_by_flag = None;
    if let Some(port) = port_flag {
        let plain = raw.iter_mut().find(|l| l.keys.kind == ListenerKind::Mqtt && !l.is_secure());
        match plain {
            Some(listener) => {
                listener.keys.port = Some(port);
                moved_by_flag = Some(listener.name.clone());
            }
            None => invalid(
                layers,
                &["listener"],
                "--port sets the port of the plain MQTT listener, but none is configured".into(),
            ),
        }
    }
    if shared.tls.cert.is_some() && !raw.iter().any(|l| l.is_secure() && !l.has_own_tls()) {
        remarks.push(
            "no listener uses the certificate of tls.cert: set secure = true for the listeners that should use TLS"
                .to_owned(),
        );
    }
    let has_client_logins = identity::has_passwords(shared.auth, shared.sections, None)
        || shared.jwt.is_configured()
        || shared.http.url.is_some()
        || shared.postgres.url.is_some()
        || raw.iter().any(|l| l.proxy.client_identity || l.client_ca().is_some());
    let exposure = Exposure { has_client_logins, keeps_plain_local };
    let mut listeners: Vec<Listener> = Vec::new();
    for listener in raw {
        let Some(listener) = build_listener(layers, listener, shared, exposure, remarks) else { continue };
        if let Some(other) = listeners.iter().find(|l| l.endpoint.conflicts_with(&listener.endpoint)) {
            let advice = match &moved_by_flag {
                Some(moved) if *moved == other.name || *moved == listener.name => {
                    format!("--port sets the port of listener \"{moved}\", so choose another or omit --port")
                }
                Some(_) | None => "give one of them another port".to_owned(),
            };
            let what = format!("listener \"{}\" already uses this address; {advice}", other.name);
            let key = if matches!(listener.endpoint, Endpoint::Tcp { .. }) { "port" } else { "socket" };
            invalid(layers, &["listener", &listener.name, key], what);
        }
        listeners.push(listener);
    }
    listeners
}

/// What decides whether a listener without `bind` opens on all interfaces.
#[derive(Clone, Copy)]
struct Exposure {
    /// The node authenticates clients other than services.
    has_client_logins: bool,
    /// These are the default listeners, and there is a certificate for their secure counterparts.
    keeps_plain_local: bool,
}

struct RawListener {
    name: String,
    keys: ListenerKeys,
    tls: Tls,
    proxy: Proxy,
    clients: ListenerClients,
}

impl RawListener {
    /// Reads the sections of the listener `name`. Errors are added to `layers`.
    fn read(layers: &mut Layers, name: &str) -> Option<RawListener> {
        let listener = RawListener {
            name: name.to_owned(),
            keys: layers.read(&["listener", name], ListenerKeys::KEYS, ListenerKeys::build)?,
            tls: layers.read(&["listener", name, "tls"], Tls::KEYS, Tls::build)?,
            proxy: layers.read(&["listener", name, "proxy"], Proxy::KEYS, Proxy::build)?,
            clients: layers.read(
                &["listener", name, "clients"],
                ListenerClients::KEYS,
                ListenerClients::build,
            )?,
        };
        listener_clients::check(layers, name, &listener.clients);
        Some(listener)
    }

    fn has_own_tls(&self) -> bool {
        self.tls.cert.is_some() || self.tls.key.is_some()
    }

    fn is_secure(&self) -> bool {
        self.keys.secure || self.has_own_tls()
    }

    /// The section that holds this listener's certificates.
    fn tls_section<'a>(&'a self, shared: &'a Tls) -> &'a Tls {
        if self.has_own_tls() { &self.tls } else { shared }
    }

    /// Takes from `[tls]` the keys that the listener's own section leaves unset.
    fn inherit_tls(&mut self, layers: &Layers, shared: &Tls) {
        let unset =
            |key: &str| matches!(layers.origin(&["listener", &self.name, "tls", key]), Origin::Default);
        let tls = &mut self.tls;
        tls.client_ca = tls.client_ca.take().or_else(|| shared.client_ca.clone());
        tls.crl = tls.crl.take().or_else(|| shared.crl.clone());
        if unset("require_client_cert") {
            tls.require_client_cert = shared.require_client_cert;
        }
        if unset("username_from") {
            tls.username_from = shared.username_from;
        }
        if unset("alpn") {
            tls.alpn = shared.alpn;
        }
        tls.max_record_size = tls.max_record_size.min(shared.max_record_size);
        tls.allow_v1_client_certs |= shared.allow_v1_client_certs;
    }

    fn client_ca(&self) -> Option<&PathBuf> {
        self.tls.client_ca.as_ref().filter(|_| self.is_secure())
    }
}

fn default_listeners(certificate: bool, port_flag: bool) -> Vec<RawListener> {
    let listener = |name: &str, kind: &str, secure: bool| {
        let mut layers = Layers::default();
        layers.add_flag("", &["listener", name, "kind"], kind);
        layers.add_flag("", &["listener", name, "secure"], if secure { "true" } else { "false" });
        RawListener::read(&mut layers, name)
    };
    let plain = listener("mqtt", "mqtt", false);
    // `--port` is typically used to run a second broker, which must not collide with the first on the other ports.
    let rest: [Option<RawListener>; 3] = if port_flag {
        [None, None, None]
    } else {
        [
            listener("ws", "ws", false),
            certificate.then(|| listener("mqtts", "mqtt", true)).flatten(),
            certificate.then(|| listener("wss", "ws", true)).flatten(),
        ]
    };
    plain.into_iter().chain(rest.into_iter().flatten()).collect()
}

fn build_listener(
    layers: &mut Layers,
    raw: RawListener,
    shared: &Shared<'_>,
    exposure: Exposure,
    remarks: &mut Vec<String>,
) -> Option<Listener> {
    let name = raw.name.clone();
    let at = ["listener", name.as_str()];
    let before = layers.errors.len();
    let secure = raw.is_secure();
    let has_logins = exposure.has_client_logins || raw.keys.password_file.is_some() || raw.keys.services;
    let authenticated = has_logins || shared.has_services;
    let tls = if secure { tls_files(layers, &at, &raw, shared.tls) } else { None };
    let proxy = proxy_policy(layers, &name, &raw.proxy);
    let anonymous_setting = match raw.keys.allow_anonymous {
        Switch::Auto => shared.auth.allow_anonymous,
        set @ (Switch::On | Switch::Off) => set,
    };
    let is_for_network = has_logins || anonymous_setting != Switch::Auto;
    let all_interfaces = is_for_network && (secure || !exposure.keeps_plain_local);
    let has_default_address = raw.keys.bind.is_empty() && raw.keys.kind != ListenerKind::Unix;
    if has_default_address && !all_interfaces && (is_for_network || shared.has_services) {
        let cause = if is_for_network { "it has no TLS" } else { "only services have logins" };
        remarks.push(format!(
            "listener {name} is on loopback only, because {cause}; to open it, define the listeners and set listener.{name}.bind"
        ));
    }
    let endpoint = endpoint(layers, &at, &raw.keys, secure, all_interfaces)?;
    let ws = (raw.keys.kind == ListenerKind::Ws)
        .then(|| WsSettings { path: raw.keys.path.clone(), origins: raw.keys.origins.clone() });
    if ws.as_ref().is_some_and(|w| !w.path.is_empty() && !w.path.starts_with('/')) {
        invalid(layers, &[&at[..], &["path"]].concat(), "the path must begin with \"/\"".into());
    }
    if let Some(Err(what)) = raw.keys.tenant.as_deref().map(identity::check_reference) {
        invalid(layers, &[&at[..], &["tenant"]].concat(), what);
    }
    let available = Available {
        certificate: raw.proxy.client_identity || raw.client_ca().is_some(),
        jwt: shared.jwt.is_configured(),
        http: shared.http.url.is_some(),
    };
    let authenticators = identity::chain(layers, &name, &raw.keys.authenticators, available);
    let mut listener = Listener {
        name: name.clone(),
        endpoint,
        ws,
        tls,
        proxy,
        proxy_identity: raw.proxy.client_identity,
        max_connections: raw.keys.max_connections,
        allow_anonymous: false,
        is_anonymous_by_default: false,
        tenant: raw.keys.tenant,
        authenticators,
        automatic: raw.keys.authenticators.is_empty(),
        password_file: raw.keys.password_file,
        acl_file: raw.keys.acl_file,
        accepts_services: raw.keys.services,
        clients: raw.clients,
    };
    listener.is_anonymous_by_default =
        anonymous_setting == Switch::Auto && !authenticated && listener.local_only();
    listener.allow_anonymous = match anonymous_setting {
        Switch::On => true,
        Switch::Off => false,
        Switch::Auto => listener.is_anonymous_by_default,
    };
    if !authenticated && anonymous_setting == Switch::Auto && !listener.local_only() {
        invalid(
            layers,
            &[&at[..], &["bind"]].concat(),
            "this address can be reached from other machines and no authentication is configured: set \
             auth.password_file, or auth.allow_anonymous = true to let anyone connect"
                .into(),
        );
    }
    (layers.errors.len() == before).then_some(listener)
}

fn endpoint(
    layers: &mut Layers,
    at: &[&str; 2],
    keys: &ListenerKeys,
    secure: bool,
    all_interfaces: bool,
) -> Option<Endpoint> {
    if keys.kind == ListenerKind::Unix {
        let Some(path) = keys.socket.clone() else {
            invalid(
                layers,
                &[&at[..], &["socket"]].concat(),
                "kind \"unix\" needs the path of its socket".into(),
            );
            return None;
        };
        return Some(Endpoint::Unix { path, mode: keys.socket_mode });
    }
    let port = keys.port.unwrap_or(match (keys.kind, secure) {
        (ListenerKind::Mqtt | ListenerKind::Unix, false) => 1883,
        (ListenerKind::Mqtt | ListenerKind::Unix, true) => 8883,
        (ListenerKind::Ws, false) => 8083,
        (ListenerKind::Ws, true) => 8084,
    });
    if !keys.bind.is_empty() {
        let address = |text: &String| match bind_address(text) {
            None => Err(format!("\"{text}\" is not an IP address or localhost, with an optional port")),
            Some((_, Some(own))) if keys.port.is_some_and(|port| port != own) => {
                Err(format!("\"{text}\" contradicts port {port}"))
            }
            Some((ip, own)) => Ok(SocketAddr::new(ip, own.unwrap_or(port))),
        };
        let addresses: Result<Vec<_>, _> = keys.bind.iter().map(address).collect();
        let addresses =
            addresses.map_err(|what| invalid(layers, &[&at[..], &["bind"]].concat(), what)).ok()?;
        return Some(Endpoint::Tcp { addresses, optional_v6: false });
    }
    let ips: Vec<IpAddr> = if all_interfaces {
        vec![Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()]
    } else {
        vec![Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()]
    };
    Some(Endpoint::Tcp {
        addresses: ips.into_iter().map(|ip| SocketAddr::new(ip, port)).collect(),
        optional_v6: true,
    })
}

fn tls_files(layers: &mut Layers, at: &[&str; 2], raw: &RawListener, shared: &Tls) -> Option<TlsFiles> {
    let own = raw.has_own_tls();
    let section = raw.tls_section(shared);
    let section_path: Vec<&str> = if own { vec![at[0], at[1], "tls"] } else { vec!["tls"] };
    let missing = |layers: &mut Layers, key: &'static str| {
        let mut path = section_path.clone();
        path.push(key);
        let name = at.join(".");
        invalid(layers, &path, format!("{name} uses TLS and needs both cert and key"));
        None
    };
    let Some(cert) = section.cert.clone() else { return missing(layers, "cert") };
    let Some(key) = section.key.clone() else { return missing(layers, "key") };
    let tls = &raw.tls;
    if tls.client_ca.is_none() && (tls.crl.is_some() || tls.username_from != UsernameFrom::None) {
        let mut path = section_path.clone();
        path.push("client_ca");
        invalid(layers, &path, "crl and username_from require client_ca".into());
    }
    Some(TlsFiles {
        cert,
        key,
        given: None,
        client_ca: tls.client_ca.clone(),
        crl: tls.crl.clone(),
        require_client_cert: tls.require_client_cert,
        username_from: tls.username_from,
        alpn_required: tls.alpn,
        max_record_size: tls.max_record_size,
        allow_v1_client_certs: tls.allow_v1_client_certs,
    })
}

fn proxy_policy(layers: &mut Layers, listener: &str, proxy: &Proxy) -> Option<ProxyPolicy> {
    if proxy.mode == ProxyMode::Off {
        if proxy.client_identity {
            invalid(
                layers,
                &["listener", listener, "proxy", "client_identity"],
                "requires mode = \"required\"".into(),
            );
        }
        return None;
    }
    let mut trusted = Vec::new();
    for text in &proxy.trusted {
        match Network::parse(text) {
            Ok(network) => trusted.push(network),
            Err(e) => {
                invalid(layers, &["listener", listener, "proxy", "trusted"], format!("\"{text}\": {e}"));
            }
        }
    }
    if proxy.trusted.is_empty() {
        let what = "mode \"required\" needs the networks of the proxies, such as [\"10.0.0.0/8\"]";
        invalid(layers, &["listener", listener, "proxy", "trusted"], what.into());
    }
    Some(ProxyPolicy { trusted, max_body: usize::try_from(proxy.max_header).unwrap_or(usize::MAX) })
}

/// Parses an IP address or `localhost`, with an optional port.
pub(super) fn bind_address(text: &str) -> Option<(IpAddr, Option<u16>)> {
    let port = text.strip_prefix("localhost").filter(|rest| rest.is_empty() || rest.starts_with(':'));
    let text = port.map_or_else(|| text.to_owned(), |port| format!("127.0.0.1{port}"));
    match text.parse::<SocketAddr>() {
        Ok(address) => Some((address.ip(), Some(address.port()))),
        Err(_) => text.trim_start_matches('[').trim_end_matches(']').parse().ok().map(|ip| (ip, None)),
    }
}
