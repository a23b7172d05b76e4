//! Authenticates callers of the admin API by token, password or browser login.

use super::tokens::digest_of;
use crate::Admin;
use crate::state::State;
use mast_base::model::operators::{LoginObject, LoginSource, OperatorObject, Role};
use mast_base::model::problem::Problem;
use mast_base::model::records::{Object, TokenObject};
use mast_base::rate::KeyedRate;
use mast_base::sync::lock;
use mast_config::console::parse_mapping;
use mast_net::auth::hash::{HashCost, StoredHash};
use std::collections::BTreeSet;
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
    pub(crate) fn of(
        admin: &Admin,
        state: &State,
        source: &LoginSource,
        credential: &str,
    ) -> Option<Principal> {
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
            LoginSource::Oidc { name, mapping, issuer } => {
                let oidc = &admin.control.config().oidc;
                let current = oidc.issuer.as_ref()?;
                if issuer.as_ref() != Some(current) || !oidc.roles.contains(mapping) {
                    return None;
                }
                let (_, tenant, role) = parse_mapping(mapping)?;
                (format!("oidc:{name}"), tenant, role)
            }
        };
        Some(Principal { who, tenant: tenant.map(str::to_owned), role, credential: credential.to_owned() })
    }

    /// `None` if the credential has expired or was revoked.
    pub fn find(admin: &Admin, credential: &str) -> Option<Principal> {
        let state = admin.state();
        match credential.strip_prefix(LOGIN_PREFIX) {
            Some(digest) => Principal::of_login(admin, &state, &state.get::<LoginObject>(&[digest])?.value),
            None => {
                Principal::of(admin, &state, &LoginSource::Token { id: credential.to_owned() }, credential)
            }
        }
    }

    /// `None` if the login has expired or was ended.
    fn of_login(admin: &Admin, state: &State, login: &LoginObject) -> Option<Principal> {
        if login.expires <= admin.now() || admin.ended_logins.contains(&login.digest) {
            return None;
        }
        Principal::of(admin, state, &login.source, &format!("{LOGIN_PREFIX}{}", login.digest))
    }
}

/// The valid logins of a tenant, or all of them with `None`.
pub fn active_logins(admin: &Admin, tenant: Option<&str>) -> Vec<(Principal, LoginObject)> {
    let state = admin.state();
    let logins = state.logins.values().map(|stored| &stored.value);
    logins
        .filter(|login| tenant.is_none() || login.tenant.as_deref() == tenant)
        .filter_map(|login| Some((Principal::of_login(admin, &state, login)?, login.clone())))
        .collect()
}

/// Ends the logins of `who` within the caller's `tenant`, and returns their number. Call it only within [`Admin::change`].
pub async fn end_logins(
    admin: &Admin,
    caller: &str,
    tenant: Option<&str>,
    who: &str,
) -> Result<usize, Problem> {
    let mut logins = active_logins(admin, tenant);
    logins.retain(|(principal, _)| principal.who == who);
    if logins.is_empty() {
        return Ok(0);
    }
    let mut batch = admin.batch(caller);
    for (_, login) in &logins {
        batch.delete_unaudited::<LoginObject>(login.name());
    }
    for owner in BTreeSet::from_iter(logins.iter().map(|(_, login)| login.tenant.as_deref())) {
        batch.note("delete", format!("login/{who}"), owner)?;
    }
    admin.commit(batch).await?;
    Ok(logins.len())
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
pub(crate) struct Throttle {
    /// By address, by account, and by both.
    rates: Mutex<[KeyedRate<String>; 3]>,
}

const BY_ADDRESS: usize = 0;
const BY_ACCOUNT: usize = 1;
const BY_BOTH: usize = 2;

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
    let throttle = &admin.login_throttle;
    let now = Duration::from_micros(admin.clock.mono().0);
    let keys = [format!("{source:?}"), digest_of(id), digest_of(&format!("{source:?} {id}"))];
    let take = |by: usize, now: Duration| lock(&throttle.rates)[by].take(keys[by].clone(), now);
    // In this order, guesses at one account do not use up the budget of a proxy's address or of the account.
    if !take(BY_BOTH, now / GUESS_INTERVAL_SECS) || !take(BY_ADDRESS, now) || !take(BY_ACCOUNT, now) {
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
    let hash_digest = digest_of(&hash);
    let password = zeroize::Zeroizing::new(password.into_bytes());
    let hash = StoredHash::parse(&hash).ok();
    let cost = hash.as_ref().map_or(HashCost::NEW, |hash| hash.cost_of_check(&password));
    let check = move || match hash {
        Some(hash) => hash.verify(&password),
        None => StoredHash::create(&password).is_ok_and(|_| false),
    };
    let tenant =
        id.split_once(':').map(|(tenant, _)| tenant).filter(|name| admin.control.tenant(name).is_some());
    if !admin.hash(tenant.or(Some(crate::node::hashing::CONSOLE)), cost, check).await? {
        mast_base::warn!(
            account = crate::state::audit::short_name(id.to_owned()),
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
        let mut batch = admin.batch(&who);
        let now = admin.now();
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
        for login in old[keep..].iter().take(MAX_LOGINS) {
            batch.delete_unaudited::<LoginObject>(login.name());
        }
        // Logins are not audited, so that a viewer cannot push changes out of the audit log.
        mast_base::info!(who, "console login");
        let mut expires = now + admin.control.config().admin.login_lifetime.as_millis() as u64;
        if let LoginSource::Token { id } = &source
            && let Some(token_expires) =
                admin.state().get::<TokenObject>(&[id]).and_then(|token| token.value.expires)
        {
            // Otherwise, extending an expired token would revive its logins.
            expires = expires.min(token_expires);
        }
        batch.put_unaudited(LoginObject { digest: digest.clone(), source, tenant, expires })?;
        admin.commit(batch).await?;
        // A reload during the commit has not seen this login.
        super::ended_logins::mark(&admin, |login| login.digest == digest);
        Ok(())
    };
    admin.on_behalf_of(tenant.as_deref()).change(store).await.map(|()| cookie)
}

/// Ends a login. A token is not affected.
pub async fn log_out(admin: &Arc<Admin>, credential: &str) -> Result<(), Problem> {
    let Some(digest) = credential.strip_prefix(LOGIN_PREFIX).map(str::to_owned) else { return Ok(()) };
    let delete = |admin: Arc<Admin>| async move {
        let mut batch = admin.batch(crate::SELF);
        batch.delete_unaudited::<LoginObject>(vec![digest]);
        admin.commit(batch).await
    };
    let tenant = Principal::find(admin, credential).and_then(|principal| principal.tenant);
    admin.on_behalf_of(tenant.as_deref()).change(delete).await.map(drop)
}
