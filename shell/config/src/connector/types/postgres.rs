//! The settings of a PostgreSQL connector.

use super::{Address, Connector, ConnectorType, DEFAULTS, Definition, Problems};
use crate::{connector::address::parse_url, mapping::is_valid_name};

pub(super) const DEFINITION: Definition = Definition {
    name: "postgres",
    schemes: &[("postgres", 5432), ("postgresql", 5432)],
    keys: "each batch round_robin concurrency table columns upsert",
    address,
    check,
    id_collision,
    ..DEFAULTS
};

fn address(url: &str, default_port: u16, _tls: bool) -> Result<Address, &'static str> {
    let uri = parse_url(url)?;
    let address = Address::with_path(url, default_port, uses_tls(uri.query())?)?;
    if uri.path().len() < 2 { Err("name the database, as in postgres://HOST/DATABASE") } else { Ok(address) }
}

/// Checks the query of a PostgreSQL URL, and returns whether it requires TLS.
fn uses_tls(query: Option<&str>) -> Result<bool, &'static str> {
    let mut tls = None;
    let mut binding = None;
    for parameter in query.unwrap_or_default().split_terminator('&') {
        let is_repeated = match parameter.split_once('=') {
            Some(("sslmode", "disable" | "allow" | "prefer")) => tls.replace(false).is_some(),
            Some(("sslmode", "require" | "verify-ca" | "verify-full")) => tls.replace(true).is_some(),
            Some(("sslmode", _)) => {
                return Err("sslmode is disable, allow, prefer, require, verify-ca or verify-full");
            }
            Some(("channel_binding", value @ ("disable" | "prefer" | "require"))) => {
                binding.replace(value).is_some()
            }
            Some(("channel_binding", _)) => return Err("channel_binding is disable, prefer or require"),
            _ => return Err("the only parameters of a PostgreSQL URL are sslmode and channel_binding"),
        };
        if is_repeated {
            return Err("a parameter is set twice");
        }
    }
    Ok(tls.unwrap_or(false))
}

fn check(Connector { kind, keys, .. }: &Connector, problems: &mut Problems) {
    if *kind == ConnectorType::Postgres {
        problems.check(keys.username.is_some(), "username", "is required");
        if keys.table.split('.').count() > 2 || !keys.table.split('.').all(is_valid_name) {
            problems.add("table", "must be NAME or SCHEMA.NAME, each with 1 to 63 bytes without backslashes");
        }
    }
}

fn id_collision(Connector { name, keys, mapping, .. }: &Connector, other: &Connector) -> Option<String> {
    if keys.table != other.keys.table || mapping.fields().first() != other.mapping.fields().first() {
        return None;
    }
    Some(if keys.upsert.is_empty() {
        "unless the table's unique key has the text column connector, add that column to it".to_owned()
    } else {
        format!("unless upsert tells them apart, add a column such as source='{name}' to it and to columns")
    })
}
