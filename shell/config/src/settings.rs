//! The part of the configuration that can grow. Every new key goes here, because programs can construct
//! [`Config`](crate::Config) and its released sections, which therefore cannot gain a field.

use crate::certificate_rule::CertificateIssuer;
use crate::connector::{Connectors, SharedConnector};
use crate::declared::Declarations;
use crate::kind::Kind;
use crate::layers::Layers;
use crate::limit_table::LimitValues;
use crate::listener_clients::ListenerClients;
use crate::login_settings::{HttpProxies, TokenBinding, WeakHashes};
use crate::messages::{Messages, TopicPrefixes};
use crate::operations::{Alarms, Backup, StoreDamage};
use crate::postgres_auth::PostgresAuth;
use crate::rules::RuleKeys;
use crate::selector::Selector;
use crate::service::{ListenerServices, Service};
use crate::table::{Key, SectionValues};
use crate::usage::Usage;
use std::collections::BTreeMap;

macro_rules! settings {
    (tables { $($field:ident: $keys:ty = $path:expr,)* } named_tables { $($named:ident: $named_keys:ty = $pattern:expr,)* }) => {
        /// Read it with [`Config::settings`](crate::Config::settings).
        #[derive(Debug, Clone, PartialEq)]
        pub struct Settings {
            $(pub $field: $keys,)*
            $(pub $named: BTreeMap<String, $named_keys>,)*
            /// The rule lists as they were written, by tenant. The node's is under `None`.
            pub rule_keys: BTreeMap<Option<String>, Vec<RuleKeys>>,
            pub declared: Declarations,
            /// By name, without its mark.
            pub shared_connectors: BTreeMap<String, SharedConnector>,
            pub services: BTreeMap<String, Service>,
            pub(crate) default_limits: LimitValues,
            pub(crate) limits_by_tenant: BTreeMap<String, LimitValues>,
        }

        const KEYS_BY_PATH: &[(&[&str], &[Key])] = &[$((&$path, <$keys>::KEYS),)* $((&$pattern, <$named_keys>::KEYS),)*];

        impl Settings {
            /// Reads the listed tables, and leaves the other fields empty. Errors are added to `layers`.
            pub(crate) fn read(layers: &mut Layers) -> Option<Settings> {
                Some(Settings {
                    $($field: read_table(layers, &$path, <$keys>::KEYS, <$keys>::build)?,)*
                    $($named: read_named_tables(layers, &$pattern, <$named_keys>::KEYS, <$named_keys>::build)?,)*
                    rule_keys: BTreeMap::new(),
                    declared: Declarations::default(),
                    shared_connectors: BTreeMap::new(),
                    services: BTreeMap::new(),
                    default_limits: LimitValues::default(),
                    limits_by_tenant: BTreeMap::new(),
                })
            }
        }
    };
}

// Each line is a group of keys and the table in which users write them. The table may also have released keys.
settings! {
    tables {
        messages: Messages = ["messages"],
        topic_prefixes: TopicPrefixes = ["mqtt"],
        http_proxies: HttpProxies = ["auth"],
        weak_hashes: WeakHashes = ["auth"],
        token_binding: TokenBinding = ["jwt"],
        postgres_auth: PostgresAuth = ["postgres_auth"],
        store_damage: StoreDamage = ["store"],
        usage: Usage = ["usage"],
        backup: Backup = ["backup"],
        alarms: Alarms = ["alarms"],
        connectors: Connectors = ["connectors"],
    }
    named_tables {
        listener_clients: ListenerClients = ["listener", "*", "clients"],
        listener_services: ListenerServices = ["listener", "*"],
        service_selectors: Selector = ["service", "*"],
        certificate_issuers: CertificateIssuer = ["certificate", "*"],
        connector_selectors: Selector = ["connector", "*"],
    }
}

type Build<T> = fn(&SectionValues) -> Result<T, &'static str>;

/// Reads these keys of the table at `path`. Errors are added to `layers`.
pub(crate) fn read_table<T>(
    layers: &mut Layers,
    path: &[&str],
    keys: &'static [Key],
    build: Build<T>,
) -> Option<T> {
    match build(&layers.section(path, keys)) {
        Ok(table) => Some(table),
        Err(key) => {
            crate::invalid(layers, &[path, &[key]].concat(), "invalid value for this key".into());
            None
        }
    }
}

/// Reads a table for each name that stands for the second part of `pattern`.
fn read_named_tables<T>(
    layers: &mut Layers,
    pattern: &[&str],
    keys: &'static [Key],
    build: Build<T>,
) -> Option<BTreeMap<String, T>> {
    debug_assert_eq!(pattern.iter().rposition(|part| *part == "*"), Some(1));
    let mut tables = BTreeMap::new();
    for name in layers.children(&pattern[..1]) {
        let mut path = pattern.to_vec();
        path[1] = &name;
        let table = read_table(layers, &path, keys, build)?;
        tables.insert(name, table);
    }
    Some(tables)
}

/// The number of keys that [`Settings`] reads from the table at `path`.
pub(crate) const fn key_count(path: &[&str]) -> usize {
    let mut count = 0;
    let mut groups = KEYS_BY_PATH;
    while let [(group_path, keys), later @ ..] = groups {
        if is_same_path(group_path, path) {
            count += keys.len();
        }
        groups = later;
    }
    count
}

/// All keys of the table at `path`: those that [`Settings`] reads, and then `others`.
pub(crate) const fn all_keys<const COUNT: usize>(path: &[&str], others: &[Key]) -> [Key; COUNT] {
    let mut all = [Key { name: "", kind: Kind::Text, default: "", doc: "" }; COUNT];
    let mut free = all.as_mut_slice();
    let mut groups = KEYS_BY_PATH;
    while let [(group_path, keys), later @ ..] = groups {
        if is_same_path(group_path, path) {
            let (destination, rest) = free.split_at_mut(keys.len());
            destination.copy_from_slice(keys);
            free = rest;
        }
        groups = later;
    }
    free.copy_from_slice(others);
    all
}

const fn is_same_path(left: &[&str], right: &[&str]) -> bool {
    match (left, right) {
        ([], []) => true,
        ([left, left_rest @ ..], [right, right_rest @ ..]) => {
            left.eq_ignore_ascii_case(right) && is_same_path(left_rest, right_rest)
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keys::SECTIONS;

    #[test]
    fn every_key_is_listed_once_in_its_section() {
        for (path, keys) in KEYS_BY_PATH {
            let section = SECTIONS.iter().find(|section| section.path == *path);
            let section = section.unwrap_or_else(|| panic!("add {path:?} to SECTIONS"));
            for key in *keys {
                let count = section.keys.iter().filter(|listed| listed.name == key.name).count();
                assert_eq!(count, 1, "{path:?} {}", key.name);
            }
        }
    }
}
