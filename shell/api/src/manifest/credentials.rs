//! Users, console accounts and API tokens as resources.

use super::declarable::{Change, Declarable, Mistakes, Wanted, commit, spec_of};
use super::format::{Resource, Spec};
use super::withdrawn;
use crate::wire::{Caller, check_description};
use crate::{operators, tokens as routes, users};
use mast_admin::Admin;
use mast_admin::access::{personal_tokens, tokens};
use mast_admin::node::client_binding;
use mast_admin::objects::enrollments::EnrolledObject;
use mast_base::model::client_type::ClientType;
use mast_base::model::operators::{LoginSource, OperatorObject, Role};
use mast_base::model::problem::Problem;
use mast_base::model::records::{TokenObject, UserObject};
use mast_base::timestamp::rfc3339;
use mast_net::auth::hash::StoredHash;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use utoipa::ToSchema;
use zeroize::Zeroizing;

/// Stands for the hash of a new password in a dry run, which does not compute it.
const PENDING_HASH: &str = "pending";
const MIN_TOKEN_BYTES: usize = 37;

async fn is_password_of(caller: &Caller, hash: &str, password: &str) -> Result<bool, Problem> {
    let Ok(parsed) = StoredHash::parse(hash) else { return Ok(false) };
    let given = Zeroizing::new(password.as_bytes().to_vec());
    let cost = parsed.cost_of_check(&given);
    caller.admin.hash(caller.tenant.as_deref(), cost, move || parsed.verify(&given)).await
}

/// The hash to store. A password that matches the stored hash keeps it, so that applying it again changes nothing. One that
/// matches a hash in `history` is refused.
async fn hash_of(
    wanted: &Wanted<'_>,
    password: Option<String>,
    hash: Option<String>,
    stored: Option<&str>,
    history: &[String],
) -> Result<String, Mistakes> {
    let caller = wanted.caller;
    if password.is_some() || hash.as_deref() != stored {
        users::check_credential(password.as_deref(), hash.as_deref())?;
    }
    let Some(password) = password else {
        return hash.ok_or_else(|| Mistakes::at("", "password or hash is required"));
    };
    if let Some(stored) = stored
        && is_password_of(caller, stored, &password).await?
    {
        return Ok(stored.to_owned());
    }
    for replaced in history {
        if is_password_of(caller, replaced, &password).await? {
            return Err(Mistakes::at("password", withdrawn::MISTAKE));
        }
    }
    let is_scram =
        stored.is_some_and(|stored| StoredHash::parse(stored).is_ok_and(|parsed| parsed.is_scram()));
    Ok(match wanted.dry_run {
        true => PENDING_HASH.to_owned(),
        false if is_scram => users::scram_verifier(caller, Zeroizing::new(password)).await?,
        false => users::hash_of(caller, Some(password), None).await?.unwrap_or_default(),
    })
}

#[derive(Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub(super) struct UserKeys {
    password: Option<String>,
    /// A password hash, instead of the password.
    hash: Option<String>,
    /// A pattern that the client ID must match: `*` is any text, and `%u` the user name.
    client_id: Option<String>,
    #[schema(inline)]
    client_type: Option<ClientType>,
    /// Values for the placeholders in access rules.
    attributes: BTreeMap<String, String>,
    groups: Vec<String>,
    superuser: bool,
    /// Default: true.
    enabled: Option<bool>,
}

impl Declarable for UserObject {
    fn spec(&self) -> Spec {
        let UserObject { hash, client_id, client_type, attributes, groups, superuser, .. } = self.clone();
        let keys = UserKeys {
            password: None,
            hash: Some(hash),
            client_id,
            client_type,
            attributes,
            groups,
            superuser,
            enabled: None,
        };
        let mut spec = spec_of(&keys);
        spec.extend((!self.enabled).then(|| ("enabled".to_owned(), false.into())));
        spec
    }

    async fn build(wanted: &Wanted<'_>, former: Option<&Self>) -> Result<Self, Mistakes> {
        let (caller, mut mistakes) = (wanted.caller, Mistakes::default());
        users::owned_by_file(&caller.admin, &wanted.tenant(), caller.reader())?;
        let UserKeys { password, hash, client_id, client_type, attributes, groups, superuser, enabled } =
            wanted.typed()?;
        let mut user = users::NewUser {
            name: wanted.name(),
            password: None,
            hash: None,
            client_id,
            client_type,
            attributes,
            groups,
            superuser,
            enabled,
        };
        // A user that can choose its client ID keeps that, so that an unchanged file locks nobody out.
        let is_unbound = former.is_some_and(|former| former.client_id.is_none());
        if !is_unbound && client_binding::binds_new_users(&caller.admin, &wanted.tenant()) {
            mistakes.check("client_id", users::bind_by_default(&mut user));
        }
        mistakes.check("client_id", users::check_profile(&user));
        let stored = former.map(|former| &*former.hash);
        let history = former.map(|former| former.password_history.as_slice()).unwrap_or_default();
        let hash = mistakes.check("hash", hash_of(wanted, password, hash, stored, history).await);
        let created = former.map_or_else(
            || users::creation_time(&caller.admin, &[&*user.name].into()),
            |former| former.created,
        );
        mistakes.or(users::new_user(wanted.tenant(), user, hash.unwrap_or_default(), created))
    }

    fn is_exported(&self, admin: &Admin) -> bool {
        // A device has created its user itself, so no file has it, and pruning would lock it out.
        let is_enrolled =
            admin.state().get::<EnrolledObject>(&[self.tenant.as_str(), self.name.as_str()]).is_some();
        !is_enrolled
            && admin
                .control
                .config()
                .tenant_sections
                .get(&self.tenant)
                .is_none_or(|own| own.password_file.is_none())
    }
}

#[derive(Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub(super) struct OperatorKeys {
    /// Required.
    #[schema(inline)]
    role: Option<Role>,
    password: Option<String>,
    /// A password hash, instead of the password.
    hash: Option<String>,
}

fn operator_id(resource: &Resource) -> String {
    resource
        .tenant
        .as_ref()
        .map_or_else(|| resource.name.clone(), |tenant| format!("{tenant}:{}", resource.name))
}

impl Declarable for OperatorObject {
    fn spec(&self) -> Spec {
        spec_of(&OperatorKeys { role: Some(self.role), password: None, hash: Some(self.hash.clone()) })
    }

    async fn build(wanted: &Wanted<'_>, former: Option<&Self>) -> Result<Self, Mistakes> {
        let (OperatorKeys { role, password, hash }, mut mistakes) = (wanted.typed()?, Mistakes::default());
        mistakes.check("", operators::check_name(&wanted.resource.name));
        mistakes.check("", operators::check_password(password.as_deref()));
        let stored = former.map(|former| &*former.hash);
        let hash = mistakes.check("hash", hash_of(wanted, password, hash, stored, &[]).await);
        let role = mistakes.check("", role.ok_or_else(|| Mistakes::at("", "role is required")));
        let account = OperatorObject {
            id: operator_id(wanted.resource),
            hash: hash.unwrap_or_default(),
            role: role.unwrap_or(Role::Viewer),
            created: former.map_or(wanted.caller.admin.now(), |former| former.created),
        };
        // Any other role only checks for drift.
        if wanted.caller.role == Role::Admin {
            mistakes.check("", operators::check_grant(wanted.caller, former, &account));
        }
        mistakes.or(account)
    }

    fn id(&self) -> (Option<String>, String) {
        self.id
            .split_once(':')
            .map_or((None, self.id.clone()), |(tenant, name)| (Some(tenant.into()), name.into()))
    }

    fn find(admin: &Admin, resource: &Resource) -> Option<Self> {
        let stored = admin.state().get::<Self>(&[&operator_id(resource)])?.value.clone();
        Some(stored).filter(|stored| stored.id().0 == resource.tenant)
    }

    fn is_needed_by(&self, caller: &Caller) -> bool {
        let person = personal_tokens::creator(&caller.admin.state(), &caller.who, caller.tenant.as_deref());
        person.is_some_and(|person| person.strip_prefix("operator:") == Some(self.id.as_str()))
    }

    async fn store(caller: &Caller, changes: Vec<Change<Self>>) -> Result<(), Problem> {
        let caller = caller.duplicate();
        let stored = caller.requester().change(|admin| async move {
            routes::check_still_valid(&caller)?;
            for change in &changes {
                operators::prepare(&caller, &change.object).await?;
            }
            let mut batch = admin.batch(&caller.who);
            for change in changes {
                batch.put(&admin.state(), change.object)?;
            }
            admin.commit(batch).await
        });
        stored.await.map(drop)
    }

    async fn delete(caller: &Caller, objects: Vec<Self>) -> Result<(), Problem> {
        for account in objects {
            operators::delete(caller.duplicate(), account.id).await?;
        }
        Ok(())
    }
}

#[derive(Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub(super) struct TokenKeys {
    description: String,
    /// Required.
    #[schema(inline)]
    role: Option<Role>,
    /// A time such as 2030-01-31T12:00:00Z.
    expires: Option<String>,
    /// The token: `mast_` and at least 32 random characters.
    secret: Option<String>,
    /// The token's SHA-256 digest in hexadecimal digits, instead of the token.
    digest: Option<String>,
}

fn digest_of(secret: Option<String>, digest: Option<String>) -> Result<String, Mistakes> {
    let is_token = |text: &str| {
        text.starts_with("mast_")
            && text.len() >= MIN_TOKEN_BYTES
            && text.bytes().all(|byte| byte.is_ascii_graphic())
    };
    match (secret, digest) {
        (Some(secret), None) if is_token(&secret) => Ok(tokens::digest_of(&secret)),
        (Some(_), None) => Err(Mistakes::at("secret", "a token is mast_ and at least 32 random characters")),
        (None, Some(digest)) if digest.len() == 64 && digest.bytes().all(|byte| byte.is_ascii_hexdigit()) => {
            Ok(digest.to_ascii_lowercase())
        }
        (None, Some(_)) => Err(Mistakes::at("digest", "a digest has 64 hexadecimal digits")),
        _ => Err(Mistakes::at("", "exactly one of secret and digest is required")),
    }
}

/// Whether another token has its ID or secret.
fn collides(admin: &Admin, token: &TokenObject) -> bool {
    let state = admin.state();
    state.get::<TokenObject>(&[&token.id]).is_some_and(|other| other.value.tenant != token.tenant)
        || admin.catalog().token(&state, &token.digest).is_some_and(|other| other.id != token.id)
}

const TOKEN_IN_USE: &str = "another token has this name or secret";

impl Declarable for TokenObject {
    fn spec(&self) -> Spec {
        let (description, digest) = (self.description.clone(), Some(self.digest.clone()));
        spec_of(&TokenKeys {
            description,
            role: Some(self.role()),
            expires: self.expires.map(rfc3339),
            secret: None,
            digest,
        })
    }

    async fn build(wanted: &Wanted<'_>, former: Option<&Self>) -> Result<Self, Mistakes> {
        let (keys, mut mistakes): (TokenKeys, _) = (wanted.typed()?, Mistakes::default());
        let (admin, id) = (&wanted.caller.admin, wanted.name());
        if !mast_config::connector::is_valid_name(&id) || [mast_admin::SELF, "token-reset"].contains(&&*id) {
            mistakes
                .add("", "a token's name is 1 to 64 of A-Z, a-z, 0-9, _ and -, and not mast or token-reset");
        }
        mistakes.check("description", check_description(&keys.description));
        let role = mistakes
            .check("", keys.role.ok_or_else(|| Mistakes::at("", "role is required")))
            .unwrap_or(Role::Viewer);
        let token = TokenObject {
            id,
            description: keys.description,
            digest: mistakes.check("", digest_of(keys.secret, keys.digest)).unwrap_or_default(),
            tenant: wanted.resource.tenant.clone(),
            read_only: role < Role::Admin,
            operator: role == Role::Operator,
            expires: mistakes.check("expires", super::policies::time_of(keys.expires)).flatten(),
            created: former.map_or(admin.now(), |former| former.created),
            bootstrap: false,
            // The files own it, and not whoever applies them.
            created_by: former.and_then(|former| former.created_by.clone()),
            created_with: match former {
                Some(former) => former.created_with.clone(),
                None => routes::own_token(wanted.caller).map(|own| own.id),
            },
        };
        if collides(admin, &token) {
            mistakes.add("", TOKEN_IN_USE);
        }
        let grants_access = former.is_none_or(|former| {
            token.digest != former.digest
                || token.role() > former.role()
                || token.expires.map(rfc3339) != former.expires.map(rfc3339)
        });
        if grants_access
            && wanted.caller.role == Role::Admin
            && let Some(limit) = routes::own_expiry(wanted.caller)
            && token.expires.is_none_or(|at| at > limit)
        {
            mistakes.add(
                "expires",
                format!("it must expire by {}, as the token that applies it does", rfc3339(limit)),
            );
        }
        let is_weaker = |former: &Self| {
            token.digest != former.digest
                || token.role() < former.role()
                || token.expires.map(rfc3339) != former.expires.map(rfc3339)
        };
        if former
            .is_some_and(|former| former.bootstrap || former.is_needed_by(wanted.caller) && is_weaker(former))
        {
            mistakes.add("", "this token is in use for the request; change it with another one");
        }
        mistakes.or(token)
    }

    fn id(&self) -> (Option<String>, String) {
        (self.tenant.clone(), self.id.clone())
    }

    fn find(admin: &Admin, resource: &Resource) -> Option<Self> {
        Some(admin.state().get::<Self>(&[&resource.name])?.value.clone())
            .filter(|token| token.tenant == resource.tenant)
    }

    fn is_exported(&self, admin: &Admin) -> bool {
        !self.bootstrap && !self.is_void(admin)
    }

    fn is_void(&self, admin: &Admin) -> bool {
        self.expires.is_some_and(|at| at <= admin.now())
    }

    fn is_needed_by(&self, caller: &Caller) -> bool {
        caller.who == self.id
    }

    fn claims(&self) -> Vec<String> {
        vec![
            format!("the token name {}", self.id),
            format!("the token with the fingerprint {:.16}", tokens::digest_of(&self.digest)),
        ]
    }

    async fn store(caller: &Caller, changes: Vec<Change<Self>>) -> Result<(), Problem> {
        for Change { former, object } in changes {
            // A console login that was made with an earlier token of this name must not pass to the new one.
            let is_new = former.is_none_or(|former| former.digest != object.digest);
            let caller = caller.duplicate();
            let stored = caller.requester().change(|admin| async move {
                object.tenant.as_ref().map(|tenant| caller.tenant(tenant)).transpose()?;
                if collides(&admin, &object) {
                    return Err(Problem::invalid(TOKEN_IN_USE, "choose another one"));
                }
                let (mut batch, source) =
                    (admin.batch(&caller.who), LoginSource::Token { id: object.id.clone() });
                for login in
                    admin.state().logins.values().filter(|login| is_new && login.value.source == source)
                {
                    batch.delete(&login.value);
                }
                let replaces = routes::replaces_bootstrap(&object);
                batch.put(&admin.state(), object)?;
                routes::commit(&admin, batch, replaces).await
            });
            stored.await?;
        }
        Ok(())
    }

    async fn delete(caller: &Caller, objects: Vec<Self>) -> Result<(), Problem> {
        let (global, of_tenants): (Vec<_>, Vec<_>) =
            objects.into_iter().partition(|token| token.tenant.is_none());
        for token in global {
            // It keeps the last token that can administer the broker.
            routes::revoke(caller.duplicate(), crate::wire::Names(token.id)).await?;
        }
        commit(caller, Vec::new(), of_tenants).await
    }
}
