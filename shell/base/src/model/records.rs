//! The admin objects in the store. Each is one record, keyed by its kind and name. A value starts with a format number,
//! so that later versions can read what earlier ones wrote.

pub use super::declared::StreamObject;
use super::difference::AuditChange;
use super::excerpt::Excerpt;
use super::scope::Scope;
use crate::model::client_type::ClientType;
use bytes::Bytes;
use mast_core::store::key::{Key, Space};
use mast_core::tenant::registry::OWN;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// The format that every release reads.
pub const FORMAT: u8 = 1;
/// The format of an object that the operator has locked. It differs only in that earlier releases, which would ignore the
/// lock, refuse it.
pub const LOCKED_FORMAT: u8 = 2;

/// Recognizes a hash or digest that has been replaced.
pub fn fingerprint(hash: &str) -> String {
    let digest = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, hash.as_bytes());
    digest.as_ref()[..6].iter().map(|byte| format!("{byte:02x}")).collect()
}

/// An admin object that can be stored.
pub trait Object: Serialize + DeserializeOwned + Clone {
    /// The first part of the object's key, and of its name in the audit log.
    const KIND: &'static str;

    /// The highest format that a record of this kind can have.
    const NEWEST_FORMAT: u8 = FORMAT;

    /// The format of the object's record.
    fn record_format(&self) -> u8 {
        FORMAT
    }

    /// The remaining parts of the object's key. They must not contain NUL.
    fn name(&self) -> Vec<String>;

    /// The tenant that the object is in. Deleting that tenant deletes the object.
    fn tenant(&self) -> Option<&str>;

    /// Where the object applies.
    fn scope(&self) -> Scope<'_> {
        Scope::of(self.tenant())
    }

    /// The object as the audit log shows it, without secrets.
    fn shown(&self) -> Value {
        serde_json::to_value(self).unwrap_or_default()
    }
}

/// A tenant.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TenantObject {
    pub name: String,
    #[serde(default)]
    pub description: String,
    /// Milliseconds since the epoch.
    pub created: u64,
    /// The tenant is being deleted. This record stays until all its other data is gone.
    #[serde(default)]
    pub ending: bool,
}

impl Object for TenantObject {
    const KIND: &'static str = "tenant";

    fn name(&self) -> Vec<String> {
        vec![self.name.clone()]
    }

    fn tenant(&self) -> Option<&str> {
        Some(&self.name)
    }
}

/// A user of a tenant.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct UserObject {
    pub tenant: String,
    pub name: String,
    /// The password hash, in the format of a password file.
    pub hash: String,
    /// A pattern that the client ID must match: `*` is any text, and `%u` the user name.
    #[serde(default)]
    pub client_id: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client_type: Option<ClientType>,
    /// Values for the placeholders in access rules.
    #[serde(default)]
    pub attributes: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<String>,
    /// The user is exempt from its tenant's access rules.
    #[serde(default)]
    pub superuser: bool,
    pub enabled: bool,
    pub created: u64,
    /// The bare name is or was the login of another tenant's user, so this one logs in as `tenant:name` on a shared listener.
    /// The commit of a user sets it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub needs_prefix: bool,
    /// The [`fingerprint`]s of the latest hashes that `hash` has replaced, oldest first. The commit of a user sets them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub replaced_hashes: Vec<String>,
    /// The latest of those hashes in full, except for weak ones, to recognize a former password. The commit of a user sets them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub password_history: Vec<String>,
}

impl Object for UserObject {
    const KIND: &'static str = "user";

    fn name(&self) -> Vec<String> {
        vec![self.tenant.clone(), self.name.clone()]
    }

    fn tenant(&self) -> Option<&str> {
        Some(&self.tenant)
    }

    fn shown(&self) -> Value {
        let mut value = serde_json::to_value(self).unwrap_or_default();
        if let Some(fields) = value.as_object_mut() {
            fields.remove("hash");
            fields.remove("needs_prefix");
            fields.remove("replaced_hashes");
            fields.remove("password_history");
        }
        value
    }
}

/// A limit of a tenant.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LimitObject {
    pub tenant: String,
    /// The limit's name in the table of tenant limits.
    pub name: String,
    pub value: u64,
    /// Violations are counted, but the limit is not enforced.
    pub observe: bool,
}

impl Object for LimitObject {
    const KIND: &'static str = "limit";

    fn name(&self) -> Vec<String> {
        vec![self.tenant.clone(), self.name.clone()]
    }

    fn tenant(&self) -> Option<&str> {
        Some(&self.tenant)
    }
}

/// A token for the admin API.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TokenObject {
    pub id: String,
    #[serde(default)]
    pub description: String,
    /// SHA-256 of the token, in hexadecimal digits.
    pub digest: String,
    /// The tenant to which the token is limited. `None` for a global token.
    pub tenant: Option<String>,
    pub read_only: bool,
    /// With `read_only`: the token has the operator role, so it may still act on clients and messages.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub operator: bool,
    /// Milliseconds since the epoch.
    pub expires: Option<u64>,
    pub created: u64,
    /// This is the bootstrap token, which the broker created at its first start.
    #[serde(default)]
    pub bootstrap: bool,
    /// The person whose removal revokes the token: `operator:ID` or `oidc:NAME`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub created_by: Option<String>,
    /// The ID of the token that has created this one. It may no longer exist.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub created_with: Option<String>,
}

impl Object for TokenObject {
    const KIND: &'static str = "token";

    fn name(&self) -> Vec<String> {
        vec![self.id.clone()]
    }

    fn tenant(&self) -> Option<&str> {
        self.tenant.as_deref()
    }

    fn shown(&self) -> Value {
        let mut value = serde_json::to_value(self).unwrap_or_default();
        if let Some(fields) = value.as_object_mut() {
            fields.remove("digest");
            fields.insert("fingerprint".to_owned(), fingerprint(&self.digest).into());
        }
        value
    }
}

/// What a store remembers of its own past. Its first start writes it, unless a restore has done so.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct MarkObject {
    /// A bootstrap token has already been created for this store.
    pub bootstrapped: bool,
    /// The store is a restored copy, whose connectors stay off until the operator starts them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub holds_connectors: bool,
    /// Some tenant has or had a user.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub had_users: bool,
    /// The tenants that had a user while a listener could assign anonymous clients to them.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub tenants_with_users: BTreeSet<String>,
}

impl Object for MarkObject {
    const KIND: &'static str = "mark";

    fn name(&self) -> Vec<String> {
        Vec::new()
    }

    fn tenant(&self) -> Option<&str> {
        None
    }
}

/// An entry of the audit log.
#[derive(Clone, Debug, Default, Serialize, Deserialize, PartialEq, utoipa::ToSchema)]
pub struct AuditObject {
    /// The entry's sequence number.
    pub number: u64,
    /// Milliseconds since the epoch.
    pub at: u64,
    /// The token ID or account that made the change; `mast` for the broker itself.
    pub who: String,
    /// `create`, `update` or `delete`.
    pub action: String,
    /// The object's kind and name, such as `user/acme/ann`. A long name is truncated.
    pub object: String,
    /// The users that were deleted, or changed in the same way, together. `object` then gives their number, and `before` and
    /// `after` are null.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub objects: Vec<String>,
    /// The affected tenant.
    pub tenant: Option<String>,
    /// The object before the change, without secrets. A large one is replaced by `shortened_from_bytes` and
    /// `beginning`.
    #[schema(value_type = Option<Value>)]
    pub before: Option<Excerpt>,
    /// The object after the change, in the same form as `before`.
    #[schema(value_type = Option<Value>)]
    pub after: Option<Excerpt>,
    /// What an update has changed, apart from secrets. Absent in the records of earlier releases.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub changes: Vec<AuditChange>,
    /// The update has further changes, which did not fit into `changes`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_more_changes: bool,
}

impl AuditObject {
    pub fn name_of(number: u64) -> Vec<String> {
        // The fixed width makes keys sort in the order of the changes.
        vec![format!("{number:020}")]
    }

    /// The names of the objects that it concerns.
    pub fn subjects(&self) -> &[String] {
        if self.objects.is_empty() { std::slice::from_ref(&self.object) } else { &self.objects }
    }

    /// Whether one record can stand for both. Only users come in such numbers, and nothing reads their copies.
    pub fn is_like(&self, other: &AuditObject) -> bool {
        let is_summarized = |record: &AuditObject| {
            let is_complete_update = !record.changes.is_empty() && !record.has_more_changes;
            record.object.split('/').next() == Some(UserObject::KIND)
                && (record.action == "delete" || is_complete_update)
        };
        is_summarized(self)
            && is_summarized(other)
            && (&self.who, &self.action, &self.tenant) == (&other.who, &other.action, &other.tenant)
            && self.changes == other.changes
    }

    /// Makes it stand for a later record that it [is like](AuditObject::is_like).
    pub fn absorb(&mut self, later: &AuditObject) {
        if self.objects.is_empty() {
            self.objects.push(std::mem::take(&mut self.object));
        }
        self.objects.extend_from_slice(later.subjects());
        let tenant = self.tenant.as_deref().unwrap_or_default();
        self.object = format!("{}/{tenant}/({} users)", UserObject::KIND, self.objects.len());
        (self.number, self.at) = (later.number, later.at);
        (self.before, self.after) = (None, None);
    }
}

impl Object for AuditObject {
    const KIND: &'static str = "audit";

    fn name(&self) -> Vec<String> {
        AuditObject::name_of(self.number)
    }

    fn tenant(&self) -> Option<&str> {
        None
    }
}

/// The key of an object.
pub fn key<T: Object>(object: &T) -> Key {
    key_of(T::KIND, &object.name())
}

/// The key of the object with this kind and name.
pub fn key_of(kind: &str, name: &[String]) -> Key {
    let parts: Vec<&[u8]> =
        std::iter::once(kind.as_bytes()).chain(name.iter().map(String::as_bytes)).collect();
    Key::new(Space::Admin, OWN, &parts)
}

/// The object kind in a key.
pub fn kind_of(key: &Key) -> Option<&str> {
    let (_, _, rest) = key.split()?;
    std::str::from_utf8(rest.split(|b| *b == 0).next()?).ok()
}

/// The object kind and name in a key.
pub fn parts_of(key: &Key) -> Option<(&str, Vec<String>)> {
    let (_, _, rest) = key.split()?;
    let mut parts = std::str::from_utf8(rest).ok()?.split('\0');
    Some((parts.next()?, parts.map(str::to_owned).collect()))
}

/// The tenant's name, if this is the key of a [`TenantObject`].
pub fn tenant_of(key: &Key) -> Option<String> {
    let (kind, name) = parts_of(key).filter(|_| key.space() == Some(Space::Admin))?;
    (kind == TenantObject::KIND).then(|| name.into_iter().next())?
}

/// Encodes an object as a record's value.
pub fn encode<T: Object>(object: &T) -> Result<Bytes, serde_json::Error> {
    let mut value = vec![object.record_format()];
    serde_json::to_writer(&mut value, object)?;
    Ok(value.into())
}

/// Decodes a record's value. Fails if it is malformed or has an unknown format.
pub fn decode<T: Object>(value: &[u8]) -> Result<T, String> {
    match value.split_first() {
        Some((format, json)) if (FORMAT..=T::NEWEST_FORMAT).contains(format) => {
            serde_json::from_slice(json).map_err(|e| format!("{} record: {e}", T::KIND))
        }
        Some((format, _)) => Err(format!(
            "a {} record has format {format}, but this version reads up to format {}; use the version that wrote it",
            T::KIND,
            T::NEWEST_FORMAT
        )),
        None => Err(format!("a {} record is empty", T::KIND)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_round_trips_and_a_newer_format_is_rejected() {
        let tenant =
            TenantObject { name: "acme".into(), description: String::new(), created: 7, ending: true };
        let value = encode(&tenant).expect("encodable");
        let back: TenantObject = decode(&value).expect("the same");
        assert_eq!((back.name.as_str(), back.created, back.ending), ("acme", 7, true));
        assert_eq!(kind_of(&key(&tenant)), Some("tenant"));
        let mut later = value.to_vec();
        later[0] = 2;
        let error = decode::<TenantObject>(&later).expect_err("a later format");
        assert!(error.contains("format 2") && error.contains("use the version that wrote it"), "{error}");
    }

    #[test]
    fn audit_records_omit_password_hashes_and_token_digests() {
        let user = UserObject {
            client_type: None,
            tenant: "acme".into(),
            name: "ann".into(),
            hash: "$secret$".into(),
            client_id: None,
            attributes: BTreeMap::new(),
            superuser: false,
            groups: Vec::new(),
            enabled: true,
            created: 0,
            needs_prefix: false,
            replaced_hashes: Vec::new(),
            password_history: Vec::new(),
        };
        let token = TokenObject {
            id: "t".into(),
            description: String::new(),
            digest: "$secret$".into(),
            tenant: None,
            read_only: false,
            operator: false,
            expires: None,
            created: 0,
            bootstrap: false,
            created_by: None,
            created_with: None,
        };
        assert!(
            !user.shown().to_string().contains("secret") && !token.shown().to_string().contains("secret")
        );
    }
}
