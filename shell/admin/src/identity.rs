//! Authenticates callers of the admin API by token, password or browser login.

use super::state::State;
use crate::Admin;
use crate::tokens::digest_of;
use mast_base::model::operators::{LoginObject, LoginSource, OperatorObject, Role};
use mast_base::model::problem::Problem;
use mast_base::model::records::{Object, TokenObject};
use mast_base::rate::KeyedRate;
use mast_base::sync::lock;
use mast_config::console::parse_mapping;
use mast_net::auth::hash::{HashCost, StoredHash};
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Distinguishes a login's digest from a token's ID.
const LOGIN_PREFIX: &str = "login:";
/// Logins per token or account. A further one ends the oldest.
const MAX_LOGINS: usize = 20;
/// After five wrong passwords, an address may try an account once in this many seconds.
const GUESS_INTERVAL_SECS: u32 = 12;

/// A caller and its current permissions.
pub struct Principal {
    /// Its name in the audit log.
    pub who: String,
    pub tenant: Option<String>,
    pub role: Role,
    /// Identifies it to other edges.
    pub credential: String,
}

/// The credential of a login cookie.
pub fn credential_of(cookie: &str) -> String {
    format!("{LOGIN_PREFIX}{}", digest_of(cookie))
}

impl Principal {
    fn of(admin: &Admin, state: &State, source: &LoginSource, credential: &str) -> Option<Principal> {
        let (who, tenant, role) = match source {
            LoginSource::Token { id } => {
                let token = &state
                    .get::<TokenObject>(&[id])
                    .filter(|stored| stored.value.expires.is_none_or(|at| admin.now() < at))?
                    .value;
                (id.clone(), token.tenant.as_deref(), token.role())
            }
            LoginSource::Password { id, hash_digest } => {
                let account = &state
                    .get::<OperatorObject>(&[id])
                    .filter(|stored| digest_of(&stored.value.hash) == *hash_digest)?
                    .value;
                (format!("operator:{id}"), account.tenant(), account.role)
            }
            LoginSource::Oidc { name, mapping } => {
                let oidc = &admin.control.config().oidc;
                let (_, tenant, role) = parse_mapping(mapping)
                    .filter(|_| oidc.issuer.is_some() && oidc.roles.contains(mapping))?;
                (format!("oidc:{name}"), tenant, role)
            }
        };
        Some(Principal { who, tenant: tenant.map(str::to_owned), role, credential: credential.to_owned() })
    }

    /// `None` if the credential has expired or was revoked.
    pub fn find(admin: &Admin, credential: &str) -> Option<Principal> {
        let state = admin.state();
        let source = match credential.strip_prefix(LOGIN_PREFIX) {
            Some(digest) => {
                &state
                    .get::<LoginObject>(&[digest])
                    .filter(|stored| admin.now() < stored.value.expires)?
                    .value
                    .source
            }
            None => &LoginSource::Token { id: credential.to_owned() },
        };
        Principal::of(admin, &state, source, credential)
    }
}

pub fn wrong_credentials() -> Problem {
    Problem::new(
        401,
        "bad_credentials",
        "wrong name, password or token",
        "a tenant's account is named TENANT:NAME",
    )
}

/// Limits password guesses.
pub(super) struct Throttle {
    /// By address, by account, and by both.
    rates: Mutex<[KeyedRate<String>; 3]>,
}

impl Throttle {
    pub fn new() -> Throttle {
        Throttle { rates: Mutex::new([30, 30, 5].map(|burst| KeyedRate::new(1, burst, 100_000))) }
    }
}

/// Checks an account's password. An unknown account takes the same time.
pub async fn verify(
    admin: &Admin,
    id: &str,
    password: String,
    source: Option<IpAddr>,
) -> Result<LoginSource, Problem> {
    let (throttle, now) = (&admin.login_throttle, Duration::from_micros(admin.clock.mono().0));
    let keys = [format!("{source:?}"), digest_of(id), digest_of(&format!("{source:?} {id}"))];
    // In this order, guesses at one account do not use up the budget of a proxy's address or of the account.
    if ![(2, now / GUESS_INTERVAL_SECS), (0, now), (1, now)]
        .into_iter()
        .all(|(at, now)| lock(&throttle.rates)[at].take(keys[at].clone(), now))
    {
        return Err(Problem::new(
            429,
            "throttled",
            "too many failed logins",
            format!("wait {GUESS_INTERVAL_SECS} seconds and try again"),
        ));
    }
    let hash = admin
        .state()
        .get::<OperatorObject>(&[id])
        .map(|stored| stored.value.hash.clone())
        .unwrap_or_default();
    let (hash_digest, password) = (digest_of(&hash), zeroize::Zeroizing::new(password.into_bytes()));
    let hash = StoredHash::parse(&hash).ok();
    let cost = hash.as_ref().map_or(HashCost::NEW, |hash| hash.cost_of_check(&password));
    let check = move || match hash {
        Some(hash) => hash.verify(&password),
        None => StoredHash::create(&password).is_ok_and(|_| false),
    };
    let tenant =
        id.split_once(':').map(|(tenant, _)| tenant).filter(|name| admin.control.tenant(name).is_some());
    if !admin.hash(tenant.or(Some(super::hashing::CONSOLE)), cost, check).await? {
        mast_base::warn!(
            account = super::audit::short_name(id.to_owned()),
            source = source.map(tracing::field::display),
            "console login refused"
        );
        return Err(wrong_credentials());
    }
    lock(&throttle.rates).iter_mut().zip(&keys).for_each(|(rate, key)| rate.give_back(key));
    Ok(LoginSource::Password { id: id.to_owned(), hash_digest })
}

/// Stores a login and returns its cookie.
pub async fn log_in(admin: &Arc<Admin>, source: LoginSource) -> Result<String, Problem> {
    let (cookie, digest) = super::tokens::generate().map_err(|_| Problem::no_random())?;
    let tenant = Principal::of(admin, &admin.state(), &source, "").and_then(|principal| principal.tenant);
    let store = |admin: Arc<Admin>| async move {
        let Principal { who, tenant, .. } =
            Principal::of(&admin, &admin.state(), &source, "").ok_or_else(wrong_credentials)?;
        if tenant.as_ref().is_some_and(|name| admin.control.tenant(name).is_none()) {
            return Err(Problem::missing("tenant"));
        }
        let (mut batch, now) = (admin.batch(&who), admin.now());
        let mut old: Vec<LoginObject> = admin
            .state()
            .logins
            .values()
            .map(|stored| &stored.value)
            .filter(|login| login.expires <= now || login.source == source)
            .cloned()
            .collect();
        old.sort_by_key(|login| std::cmp::Reverse(login.expires));
        let keep = old.partition_point(|login| now < login.expires).min(MAX_LOGINS - 1);
        old[keep..]
            .iter()
            .take(MAX_LOGINS)
            .for_each(|login| batch.delete_unaudited::<LoginObject>(login.name()));
        // Logins are not audited, so that a viewer cannot push changes out of the audit log.
        mast_base::info!(who, "console login");
        let expires = now + admin.control.config().admin.login_lifetime.as_millis() as u64;
        batch.put_unaudited(LoginObject { digest, source, tenant, expires })?;
        admin.commit(batch).await
    };
    admin.on_behalf_of(tenant.as_deref()).change(store).await.map(|_| cookie)
}

/// Ends a login. A token is not affected.
pub async fn log_out(admin: &Arc<Admin>, credential: &str) -> Result<(), Problem> {
    let Some(digest) = credential.strip_prefix(LOGIN_PREFIX).map(str::to_owned) else { return Ok(()) };
    let delete = |admin: Arc<Admin>| async move {
        let mut batch = admin.batch(super::SELF);
        batch.delete_unaudited::<LoginObject>(vec![digest]);
        admin.commit(batch).await
    };
    let tenant = Principal::find(admin, credential).and_then(|principal| principal.tenant);
    admin.on_behalf_of(tenant.as_deref()).change(delete).await.map(drop)
}
