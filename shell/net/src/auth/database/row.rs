//! Parses a user's row. Apart from `hash` and `go_auth_acl`, its columns are the members of an HTTP authenticator's response.

use super::{Owner, go_auth_acl};
use crate::auth::chain::User;
use crate::auth::hash::StoredHash;
use crate::auth::http::wire::{self, Verdict};
use mast_core::time::Wall;
use serde_json::{Map, Value};

const COLUMNS: [&str; 10] = [
    "hash",
    "user",
    "tenant",
    "client_id",
    "superuser",
    "groups",
    "attributes",
    "acl",
    "client_type",
    "expires_at",
];

pub(super) struct Row {
    pub hash: StoredHash,
    pub user: User,
}

/// `None` if the user cannot log in, because it has no hash or has expired. The error never quotes the hash.
pub(super) fn parse(json: &str, name: &str, now: Wall, owner: &Owner) -> Result<Option<Row>, String> {
    let mut columns: Map<String, Value> = serde_json::from_str(json).map_err(|_| "the row is not JSON")?;
    // Its conversion compares pairs of topics, which is too much work to offer to a tenant.
    let is_accepted = matches!(owner, Owner::Node { .. }) && !columns.contains_key("acl");
    let plugin_acl = if is_accepted { columns.remove(go_auth_acl::COLUMN) } else { None };
    // A misspelled `acl` would otherwise restrict nothing.
    if let Some(unknown) = columns.keys().find(|column| !COLUMNS.contains(&column.as_str())) {
        return Err(format!("unknown column {unknown:?}; use AS to name it one of {}", COLUMNS.join(", ")));
    }
    let hash = match columns.get("hash") {
        None => return Err("the query returns no column named hash".to_owned()),
        Some(Value::Null) => return Ok(None),
        Some(Value::String(text)) => StoredHash::parse(text.trim()).map_err(|problem| problem.to_string())?,
        Some(_) => return Err("the column hash is not text".to_owned()),
    };
    if columns.get("tenant").is_some_and(Value::is_null) {
        return Err("the column tenant is NULL".to_owned());
    }
    if columns.get("expires_at").is_some_and(|value| !value.is_null() && !value.is_u64()) {
        return Err(
            "the column expires_at must be whole seconds, as from extract(epoch FROM ...)::bigint".to_owned()
        );
    }
    if columns.get("expires_at").and_then(Value::as_u64).is_some_and(|seconds| seconds <= now.0 / 1000) {
        return Ok(None);
    }
    match wire::mast_user(&columns, Some(name), now).map_err(|problem| format!("invalid row: {problem}"))? {
        Verdict::Allow(user) => {
            let mut user = *user;
            if let Some(column) = plugin_acl
                && !user.claims.superuser
            {
                let rules = go_auth_acl::parse(&column, name)?;
                user.claims = user.claims.with_acl(Some(rules.as_slice()));
            }
            Ok(Some(Row { hash, user }))
        }
        Verdict::Deny | Verdict::Ignore => Ok(None),
    }
}
