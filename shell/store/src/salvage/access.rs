//! Keeps a salvage from granting access when it loses admin objects, such as users, bans or authorization rules.
//!
//! Clients are locked out with a ban. Rules that deny everything would also discard the queue of each session that
//! resumes.
//!
//! To *close* access is to assume the worst about each loss. A lost user is recreated with an unusable password. Lost
//! rules, authenticators and similar objects ban all clients of their tenant, or of every tenant if it is unknown.
//! Credentials that may have been revoked are removed. The report tells the operator how to undo each step.

use super::checkpoint::Keys;
use super::losses::{Findings, LostKeys, Range};
use crate::error::StoreError;
use bytes::Bytes;
use mast_base::model::kinds::{RESOURCE_KINDS, ResourceKind};
use mast_base::model::records::{self, AuditObject, Object, TenantObject, UserObject, key_of, parts_of};
use mast_core::store::key::{Key, Space};
use mast_core::tenant::registry::check_name;
use mast_core::time::Wall;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Well-formed, but no password has a digest of zeros.
const UNUSABLE_HASH: &str =
    "$argon2id$v=19$m=19456,t=2,p=1$AAAAAAAAAAAAAAAAAAAAAA$AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA";

fn is_restricting(kind: &str) -> bool {
    ResourceKind::named(kind).is_some_and(|kind| kind.is_restricting)
}

/// The stored form of a ban of every client ID.
#[derive(Clone, Serialize, Deserialize)]
struct Ban {
    id: String,
    tenant: Option<String>,
    client_id: String,
    until: Option<u64>,
    reason: String,
}

impl Object for Ban {
    const KIND: &'static str = "ban";

    fn name(&self) -> Vec<String> {
        vec![self.id.clone()]
    }

    fn tenant(&self) -> Option<&str> {
        self.tenant.as_deref()
    }
}

/// The kind of an admin object and the parts of its name; `None` for any other key.
fn admin_parts(key: &[u8]) -> Option<(String, Vec<String>)> {
    let key = Key::from_bytes(Bytes::copy_from_slice(key)).filter(|key| key.space() == Some(Space::Admin))?;
    parts_of(&key).map(|(kind, name)| (kind.to_owned(), name))
}

/// The tenant, if the keys on both sides of a range are users of the same tenant.
fn tenant_of_users(range: &Range) -> Option<String> {
    let tenant = |key: &Option<Vec<u8>>| {
        admin_parts(key.as_ref()?).filter(|(kind, _)| kind == UserObject::KIND)?.1.into_iter().next()
    };
    tenant(&range.after).filter(|first| tenant(&range.before).as_ref() == Some(first))
}

/// The creation time in a damaged value, if it is readable.
fn created(value: &[u8]) -> Option<u64> {
    let text = String::from_utf8_lossy(value);
    text.rsplit_once("\"created\":")?.1.split([',', '}']).next()?.parse().ok()
}

/// Applies access restrictions to the salvaged keys. New objects get `revision`.
struct Closing<'a> {
    keys: &'a mut Keys,
    findings: &'a mut Findings,
    revision: u64,
    now: u64,
    /// The lost kinds by tenant; `None` is every tenant.
    bans: BTreeMap<Option<String>, BTreeSet<String>>,
}

/// Restricts access to make up for the `lost` keys, by adding and removing objects in `keys`. Returns whether it did.
pub(super) fn close(
    keys: &mut Keys,
    lost: &LostKeys,
    revision: u64,
    now: Wall,
    findings: &mut Findings,
) -> Result<bool, StoreError> {
    let mut closing = Closing { keys, findings, revision, now: now.0, bans: BTreeMap::new() };
    for (key, value) in &lost.named {
        closing.replace(key, value)?;
    }
    for range in &lost.ranges {
        for kind in range.kinds().into_iter().filter(|kind| is_restricting(kind)) {
            closing.ban(tenant_of_users(range), kind);
        }
    }
    if let Some(before) = lost.unknown_before {
        closing
            .findings
            .lose("admin changes", format!("any in the missing commits before sequence {before}"));
        closing.ban(None, "admin changes");
        closing.revoke_credentials(before);
    }
    closing.write_bans()?;
    Ok(findings.has_closed_access())
}

impl Closing<'_> {
    fn put(&mut self, object: &impl Object) -> Result<(), StoreError> {
        let value = records::encode(object).map_err(|error| StoreError::Admin(error.to_string()))?;
        self.keys.insert(records::key(object).as_bytes().clone(), (value, self.revision));
        Ok(())
    }

    /// Notes that a tenant's clients (all clients for `None`) must be banned, because an object of `kind` was lost.
    fn ban(&mut self, tenant: Option<String>, kind: &str) {
        // The node's rules are stored under a name that no tenant can have. Their loss bans every tenant.
        let tenant = tenant.filter(|name| check_name(name).is_ok());
        self.bans.entry(tenant).or_default().insert(kind.to_owned());
    }

    /// Finds a lost ban's tenant in the audit log. The ban's key does not include it, and its damaged value cannot be
    /// trusted.
    fn tenant_of_ban(&self, id: &str) -> Option<String> {
        let prefix = key_of(AuditObject::KIND, &[]);
        let object = format!("ban/{id}");
        let audit = self.keys.iter().filter(|(key, _)| key.starts_with(prefix.as_bytes()));
        let mut audit = audit.filter_map(|(_, (value, _))| records::decode::<AuditObject>(value).ok());
        audit.find(|record| record.object == object)?.tenant
    }

    /// Restricts access for one admin object that was lost, or whose last change was lost. `value` may be damaged.
    fn replace(&mut self, key: &Key, value: &[u8]) -> Result<(), StoreError> {
        let Some((kind, name)) = admin_parts(key.as_bytes()) else { return Ok(()) };
        let created = created(value).unwrap_or(self.now);
        match (kind.as_str(), &name[..]) {
            // Without the record, a later authenticator, or none at all, would decide on this name.
            ("user", [tenant, user]) => {
                self.put(&UserObject {
                    tenant: tenant.clone(),
                    name: user.clone(),
                    hash: UNUSABLE_HASH.to_owned(),
                    client_id: None,
                    client_type: None,
                    attributes: BTreeMap::new(),
                    groups: Vec::new(),
                    superuser: false,
                    enabled: true,
                    created,
                    needs_prefix: String::from_utf8_lossy(value).contains("\"needs_prefix\":true"),
                    replaced_hashes: Vec::new(),
                    password_history: Vec::new(),
                })?;
                self.findings.closed.push(format!(
                    "user {user:?} of tenant {tenant} cannot log in; set its groups, attributes, client ID pattern \
                     and password again with `mast user`"
                ));
            }
            ("tenant", [tenant]) => {
                self.put(&TenantObject {
                    name: tenant.clone(),
                    description: String::new(),
                    created,
                    ending: false,
                })?;
                self.ban(Some(tenant.clone()), &kind);
            }
            ("rules" | "assignment", [tenant]) | ("enrolled", [tenant, _]) => {
                self.ban(Some(tenant.clone()), &kind)
            }
            ("ban", [id]) => self.ban(self.tenant_of_ban(id), &kind),
            (kind, _) if is_restricting(kind) => self.ban(None, kind),
            (
                "connector" | "enrollment" | "listener" | "login" | "operator" | "serial" | "service"
                | "shared_connector" | "token",
                _,
            ) => {
                let removed = self.keys.remove(key.as_bytes());
                let finding =
                    |_| format!("removed the outdated {kind} {:?}; create it again", name.join("/"));
                self.findings.closed.extend(removed.map(finding));
            }
            _ => {}
        }
        Ok(())
    }

    /// Removes the credentials that a lost commit may have revoked.
    fn revoke_credentials(&mut self, before: u64) {
        let count = self.keys.len();
        let credentials = RESOURCE_KINDS.iter().filter(|kind| kind.is_admin_credential);
        let prefixes = Vec::from_iter(credentials.map(|kind| key_of(kind.name, &[])));
        let is_credential = |key: &Bytes| prefixes.iter().any(|prefix| key.starts_with(prefix.as_bytes()));
        self.keys.retain(|key, (_, revision)| *revision >= before || !is_credential(key));
        if self.keys.len() < count {
            self.findings.closed.push(format!(
                "removed {} API tokens, console accounts and logins that may have been revoked; create a token with \
                 `mast token reset`",
                count - self.keys.len()
            ));
        }
    }

    fn write_bans(&mut self) -> Result<(), StoreError> {
        for (tenant, kinds) in std::mem::take(&mut self.bans) {
            let id = tenant.as_ref().map_or_else(|| "salvage".to_owned(), |name| format!("salvage-{name}"));
            let scope =
                tenant.as_ref().map_or_else(|| "every tenant".to_owned(), |name| format!("tenant {name}"));
            let kinds = Vec::from_iter(kinds).join(", ");
            self.findings.closed.push(format!(
                "all clients of {scope} are banned; restore what was lost ({kinds}), then run `mast ban remove {id}`"
            ));
            let reason = format!("mast salvage could not recover: {kinds}");
            self.put(&Ban { id, tenant, client_id: "*".to_owned(), until: None, reason })?;
        }
        Ok(())
    }
}
