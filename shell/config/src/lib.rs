//! Loads the configuration from a TOML file, `MAST__SECTION__KEY` environment variables and flags. Unknown keys are
//! errors, and each value records its origin.
//!
//! This crate reads files and the environment. It starts nothing, and holds no state of a running broker.

pub mod audience;
pub mod authorization;
pub mod ban_match;
pub mod bans;
pub mod budget;
pub mod certificate_rule;
pub mod cluster;
pub mod cluster_token;
pub mod connector;
pub mod console;
pub mod core_settings;
pub mod declared;
pub mod destinations;
pub mod error;
pub mod given;
pub mod http_auth;
pub mod http_request;
pub mod identity;
pub mod keys;
pub mod kind;
mod layers;
pub mod limit_ceilings;
pub mod limits;
mod listener_clients;
pub mod listeners;
pub mod mapping;
pub(crate) mod messages;
pub mod mistyped;
pub mod nearest;
pub mod obs_settings;
pub(crate) mod operations;
pub mod place;
pub mod postgres_auth;
pub mod queue_limits;
pub mod reference;
pub mod rule_forms;
pub mod rules;
pub mod secret;
pub mod selector;
pub mod service;
pub mod table;
pub mod tenant_identity;
pub mod tenant_limits;
pub mod tenant_references;
#[cfg(test)]
mod tests;
pub mod transport;
mod trusted_proxies;
pub mod unfilled;
pub(crate) mod usage;

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
};

pub use bans::Flapping;
pub use cluster::{Cluster, Role};
pub use error::{ConfigError, ConfigErrors, Origin};
pub use http_auth::{HttpAuth, HttpWire};
pub use identity::{Authenticator, CertificateKeys, Jwt, Tenant};
pub use keys::{
    Admin, Auth, Durability, LogFormat, LogLevel, Mqtt, Node, Offline, OnDamage, Record, Store, UsernameFrom,
    WhenFull,
};
pub use layers::{Layers, Setting};
pub use limits::Limits;
pub use listener_clients::ListenerClients;
pub use listeners::{Endpoint, Listener, TlsFiles, WsSettings};
pub use messages::Messages;
pub use operations::{Alarms, Backup};
pub use place::Place;
pub use rules::{DefaultAccess, RuleLists};
pub use usage::Usage;

use bans::Ban;
use certificate_rule::CertificateRule;
use connector::{Connector, Connectors, SharedConnector};
use declared::Declarations;
use keys::{Tenants, Tls};
use kind::Switch;
use mast_core::tenant::limits::{Limit, Row, TenantLimits};
use postgres_auth::PostgresAuth;
use rules::RuleKeys;
use service::Service;

/// The exit code for a configuration that cannot be used (`EX_CONFIG`).
pub const EXIT_CONFIG: u8 = 78;

/// The complete, validated configuration.
#[derive(Debug, Clone, PartialEq)]
pub struct Config {
    pub node: Node,
    /// `node.name`, or the host's name.
    pub node_name: String,
    /// `node.data_dir`, or the default for this process.
    pub data_dir: PathBuf,
    pub listeners: Vec<Listener>,
    pub auth: Auth,
    pub mqtt: Mqtt,
    pub limits: Limits,
    pub offline: Offline,
    pub store: Store,
    pub admin: Admin,
    pub oidc: console::Oidc,
    pub record: Record,
    pub messages: Messages,
    pub usage: Usage,
    pub backup: Backup,
    pub alarms: Alarms,
    /// Addresses of `admin.bind`.
    pub admin_addresses: Vec<std::net::SocketAddr>,
    pub tenants: Vec<String>,
    /// The `[tenant.<name>]` sections, by tenant name.
    pub tenant_sections: BTreeMap<String, Tenant>,
    /// Default limits for all tenants.
    pub tenant_limits: TenantLimits,
    /// Per-tenant limits, which override the defaults.
    pub own_limits: BTreeMap<String, TenantLimits>,
    pub certificate_rules: Vec<CertificateRule>,
    /// Rules of the node and of tenants.
    pub rules: RuleLists,
    /// The rule lists as they were written, by tenant. The node's is under `None`.
    pub rule_keys: BTreeMap<Option<String>, Vec<RuleKeys>>,
    pub jwt: Jwt,
    pub http_auth: HttpAuth,
    pub postgres_auth: PostgresAuth,
    /// Client bans.
    pub bans: Vec<Ban>,
    pub flapping: Flapping,
    pub cluster: Cluster,
    /// The `[connectors]` section.
    pub connector_limits: Connectors,
    /// The connectors of all tenants.
    pub connectors: Vec<Connector>,
    /// By name, without its mark.
    pub shared_connectors: BTreeMap<String, SharedConnector>,
    pub services: BTreeMap<String, Service>,
    /// The groups, streams and presence switches of all tenants.
    pub declared: Declarations,
    pub default_tenant: Option<String>,
    /// The file it was read from, for a reload.
    pub file: Option<PathBuf>,
    /// Warnings about settings that are valid but probably unintended.
    pub remarks: Vec<String>,
}

/// One value from the command line: the flag as typed, the key's path and the text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FlagValue {
    pub flag: &'static str,
    pub path: &'static [&'static str],
    pub value: String,
}

/// The sources of a configuration. They are kept so that SIGHUP can reload them.
#[derive(Debug, Clone, Default)]
pub struct Sources {
    pub file: Option<PathBuf>,
    pub place: Place,
    pub flags: Vec<FlagValue>,
    /// `--port`: the plain listener's port.
    pub port: Option<u16>,
    /// The cached contents of `file` if it can be read only once, such as a pipe.
    pub once: Arc<OnceLock<String>>,
}

impl Config {
    /// The configured listener with this name. A stored listener is not among them.
    pub fn listener(&self, name: &str) -> Option<&Listener> {
        self.listeners.iter().find(|listener| listener.name == name)
    }

    pub fn accepts_services(&self, listener: &str) -> bool {
        self.listener(listener).is_some_and(|listener| listener.accepts_services)
    }

    /// The value in `[tenant.<name>.limits]`, which may be [`Limit::NONE`].
    pub fn own_limit(&self, tenant: &str, row: Row) -> Option<Limit> {
        self.own_limits.get(tenant)?.value(row)
    }

    /// All tenants in the order of their ids, each with whether it is spread over all shards.
    pub fn placed_tenants(&self) -> Vec<(&str, bool)> {
        self.tenants.iter().map(|name| (name.as_str(), self.spreads(name))).collect()
    }

    /// Whether a tenant is spread over all shards. It is, unless its section says otherwise.
    pub fn spreads(&self, tenant: &str) -> bool {
        match self.tenant_sections.get(tenant).map(|section| section.spread) {
            Some(Switch::Off) => false,
            Some(Switch::On | Switch::Auto) | None => true,
        }
    }
}

impl Sources {
    /// Reads and validates the configuration. Reports all errors at once.
    pub fn load(&self) -> Result<Config, ConfigErrors> {
        self.load_layers().map(|(config, _)| config)
    }

    /// Like [`Sources::load`], but also returns the origin of each value.
    pub fn load_layers(&self) -> Result<(Config, Layers), ConfigErrors> {
        let text = match &self.file {
            None => None,
            Some(path) => Some((path.as_path(), self.read(path)?)),
        };
        self.check(text.as_ref().map(|(p, t)| (*p, t.as_str())))
    }

    fn read(&self, path: &Path) -> Result<String, ConfigErrors> {
        if let Some(text) = self.once.get() {
            return Ok(text.clone());
        }
        let text = mast_base::user_file::read_text(path).map_err(|e| {
            let path = path.display().to_string();
            ConfigErrors(vec![ConfigError::Unreadable { path, reason: e.to_string() }])
        })?;
        if path.metadata().is_ok_and(|file| !file.is_file()) {
            return Ok(self.once.get_or_init(|| text).clone());
        }
        Ok(text)
    }

    /// Like [`Sources::load_layers`], but uses the given path and text instead of reading [`Sources::file`].
    pub fn check(&self, file: Option<(&Path, &str)>) -> Result<(Config, Layers), ConfigErrors> {
        let mut layers = Layers::default();
        if let Some((path, text)) = file {
            layers.add_file(path, text);
        }
        layers.add_env(self.place.variables.iter().map(|(k, v)| (k.as_str(), v.as_str())));
        for flag in &self.flags {
            layers.add_flag(flag.flag, flag.path, &flag.value);
        }
        match self.build(&mut layers) {
            Some(config) if layers.errors.is_empty() => Ok((config, layers)),
            Some(_) | None => Err(ConfigErrors(layers.errors)),
        }
    }

    fn build(&self, layers: &mut Layers) -> Option<Config> {
        macro_rules! section {
            ($ty:ty, $name:literal) => {
                layers.read(&[$name], <$ty>::KEYS, <$ty>::build)?
            };
        }
        let node = section!(Node, "node");
        let auth = section!(Auth, "auth");
        let tls = section!(Tls, "tls");
        let mqtt = section!(Mqtt, "mqtt");
        let limits = section!(Limits, "limits");
        let offline = section!(Offline, "offline");
        let store = section!(Store, "store");
        let mut admin = section!(Admin, "admin");
        let oidc = section!(console::Oidc, "oidc");
        console::check(layers, &admin, &oidc);
        let record = section!(Record, "record");
        let messages = section!(Messages, "messages");
        messages::check(layers, &messages);
        let usage = section!(Usage, "usage");
        let backup = section!(Backup, "backup");
        let alarms = section!(Alarms, "alarms");
        let connector_limits = section!(Connectors, "connectors");
        let tenants = section!(Tenants, "tenants");
        let jwt = section!(Jwt, "jwt");
        let http_auth = section!(HttpAuth, "http_auth");
        let mut postgres_auth = section!(PostgresAuth, "postgres_auth");
        let flapping = section!(Flapping, "flapping");
        let mut cluster = section!(Cluster, "cluster");
        if cluster_token::add_defaults(layers, &cluster) {
            cluster = section!(Cluster, "cluster");
        }
        let joins_local_core = cluster::join_local_core(layers, &mut cluster, &mut admin);
        let (names, tenant_sections) = identity::tenants(layers, &tenants);
        let mut tenant_limits =
            tenant_limits::build(layers, &["tenant_limits"], &tenant_limits::DEFAULT_KEYS);
        if limits.max_connections_per_tenant > 0 {
            // `limits.max_connections_per_tenant` is the older name of `tenant_limits.connections`.
            let limit = Limit::enforced(limits.max_connections_per_tenant as u64);
            tenant_limits.rows[Row::Connections as usize].get_or_insert(limit);
        }
        trusted_proxies::check(layers, &auth);
        let rule_keys = rules::as_written(layers, &names);
        let declared = declared::all(layers, &names);
        let mut own_limits = BTreeMap::new();
        for name in tenant_sections.keys() {
            let own = tenant_limits::build(layers, &["tenant", name, "limits"], &tenant_limits::OWN_KEYS);
            if own != TenantLimits::default() {
                own_limits.insert(name.clone(), own);
            }
        }
        let certificate_rules = identity::certificate_rules(layers);
        let rules = rules::rules(layers, &names);
        identity::check_jwt(layers, &jwt);
        audience::check(layers, &jwt);
        http_auth::check(layers, &http_auth);
        postgres_auth.check(layers);
        let bans = bans::bans(layers);
        let connectors = connector::all(layers, &names, &connector_limits);
        let shared_connectors = connector::shared::all(layers);
        let services = service::all(layers);
        check_memory(layers, &limits);
        check_store(layers, &store);
        if !mqtt.accept_v3 && !mqtt.accept_v5 {
            invalid(
                layers,
                &["mqtt", "accept_v5"],
                "at least one of accept_v3 and accept_v5 must be true".into(),
            );
        }
        let admin_addresses = admin_addresses(layers, &admin);
        let shared = listeners::Shared {
            auth: &auth,
            tls: &tls,
            jwt: &jwt,
            http: &http_auth,
            sections: &tenant_sections,
            postgres: &postgres_auth,
            has_services: !services.is_empty(),
        };
        let mut remarks: Vec<String> =
            self.place.variables.keys().filter_map(|name| layers::misspelled_variable(name)).collect();
        remarks.extend(unfilled::warnings(&rules, &http_auth));
        cluster::check(layers, &cluster, &mqtt, &mut remarks);
        for (name, tenant) in &tenant_sections {
            cluster::check_telemetry(layers, &["tenant", name, "telemetry"], &tenant.telemetry);
        }
        let listeners = match cluster.role.has_clients() {
            true => listeners::build(layers, &shared, self.port, &mut remarks),
            false => Vec::new(),
        };
        service::check_listeners(layers, &listeners);
        let data_dir = node.data_dir.clone().or_else(|| {
            self.place.data_dir().map(|dir| if joins_local_core { dir.join("edge") } else { dir })
        });
        if data_dir.is_none() {
            let what = "there is no home directory to put the data in; specify a directory";
            invalid(layers, &["node", "data_dir"], what.into());
        }
        let mut config = Config {
            node_name: node.name.clone().unwrap_or_else(|| self.place.node_name()),
            data_dir: data_dir?,
            node,
            listeners,
            auth,
            mqtt,
            limits,
            offline,
            store,
            admin,
            oidc,
            record,
            messages,
            usage,
            backup,
            alarms,
            admin_addresses,
            tenants: names,
            tenant_sections,
            tenant_limits,
            own_limits,
            certificate_rules,
            rules,
            rule_keys,
            jwt,
            http_auth,
            postgres_auth,
            bans,
            flapping,
            cluster,
            connector_limits,
            connectors,
            shared_connectors,
            services,
            declared,
            default_tenant: tenants.default,
            file: self.file.clone(),
            remarks,
        };
        let about_limits = limit_ceilings::remarks(&config);
        config.remarks.extend(about_limits);
        Some(config)
    }
}

fn check_memory(layers: &mut Layers, limits: &Limits) {
    let (refuse, pause) = (limits.memory_refuse_percent, limits.memory_pause_percent);
    let cut = limits.memory_cut_percent;
    if pause > cut {
        let what = format!("pausing publishers ({pause}) must precede disconnecting consumers ({cut})");
        invalid(layers, &["limits", "memory_pause_percent"], what);
    }
    if refuse > pause {
        let what = format!("refusing connections ({refuse}) must precede pausing publishers ({pause})");
        invalid(layers, &["limits", "memory_refuse_percent"], what);
    }
}

fn check_store(layers: &mut Layers, store: &Store) {
    if store.max_bytes != 0 && store.max_bytes / 4 < store.segment_size {
        let what = format!(
            "{} bytes hold fewer than four journal files of {}; raise it, or lower store.segment_size",
            store.max_bytes, store.segment_size
        );
        invalid(layers, &["store", "max_bytes"], what);
    }
}

fn admin_addresses(layers: &mut Layers, admin: &Admin) -> Vec<std::net::SocketAddr> {
    let mut addresses = Vec::new();
    for text in &admin.bind {
        match listeners::bind_address(text) {
            Some((ip, Some(port))) => addresses.push((ip, port).into()),
            Some((_, None)) | None => {
                let what = format!("\"{text}\" is not an address with a port, such as \"127.0.0.1:18083\"");
                invalid(layers, &["admin", "bind"], what);
            }
        }
    }
    addresses
}

fn invalid(layers: &mut Layers, path: &[&str], problem: String) {
    let origin = layers.origin(path);
    layers.errors.push(ConfigError::Invalid { origin, key: path.join("."), problem });
}

/// The configuration file to use without `-c`: `/etc/mast/mast.toml`, if it exists.
pub fn default_file() -> Option<PathBuf> {
    let path = PathBuf::from("/etc/mast/mast.toml");
    path.exists().then_some(path)
}
