//! The released paths under `mast::config`.

pub use mast_config::{
    Admin, Auth, Authenticator, CertificateKeys, Cluster, Config, ConfigError, ConfigErrors, DefaultAccess,
    Durability, EXIT_CONFIG, Endpoint, FlagValue, Flapping, HttpAuth, HttpWire, Jwt, Layers, Limits,
    Listener, LogFormat, LogLevel, Mqtt, Node, Offline, Origin, Place, Record, Role, RuleLists, Setting,
    Sources, Store, Tenant, TlsFiles, UsernameFrom, WhenFull, WsSettings, default_file,
};

pub mod bans {
    pub use mast_config::bans::{Ban, BanKeys, Banned, Flapping, wall};
}

pub mod cluster {
    pub use mast_config::cluster::{Cluster, Role, max_payload, with_port};
}

pub mod error {
    pub use mast_config::error::{ConfigError, ConfigErrors, Origin};
}

pub mod given {
    pub use mast_config::given::{Settings, http, jwt};
}

pub mod http_auth {
    pub use mast_config::http_auth::{BodyFormat, HttpAuth, HttpMethod, HttpWire};
}

pub mod identity {
    pub use mast_config::identity::{Authenticator, CertificateKeys, Jwt, Tenant};
}

pub mod keys {
    pub use mast_config::keys::{
        Admin, Auth, Durability, ListenerKeys, ListenerKind, LogFormat, LogLevel, Mqtt, Node, Offline, Proxy,
        ProxyMode, Record, SECTIONS, Store, Tenants, Tls, UsernameFrom, WhenFull,
    };
}

pub mod kind {
    pub use mast_config::kind::{Kind, Raw, Switch, Value, quoted, show_size, show_time};
}

pub mod limits {
    pub use mast_config::limits::Limits;
}

pub mod listeners {
    pub use mast_config::listeners::{Endpoint, Listener, TlsFiles, WsSettings};
}

pub mod place {
    pub use mast_config::place::Place;
}

pub mod reference {
    pub use mast_config::reference::{reference, show};
}

pub mod rules {
    pub use mast_config::rules::{DefaultAccess, RuleAction, RuleEffect, RuleKeys, RuleLists, is_filter};
}

pub mod table {
    pub use mast_config::table::{Field, Key, SectionDef, SectionValues};
}

pub mod tenant_limits {
    pub use mast_config::tenant_limits::{DOC_ALL, DOC_OWN, KEYS, reference, value_of};
}
