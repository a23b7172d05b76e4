//! The active authentication state: password files, JWT keys, the HTTP authenticator, bans and authorization rules. A
//! reload validates every file first, so it applies completely or not at all.

use super::rotations::Rotations;
use mast_base::sync::lock;
use mast_base::ticks::until_tick;
use mast_obs::activity::ActivityLog;
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, RwLock, RwLockReadGuard},
};

use arc_swap::{ArcSwap, ArcSwapOption};
use mast_core::{
    conn::handshake::Claims,
    tenant::{registry::Registry, rules::Rules},
};

use super::acl_file::AclFileError;
use super::anonymous::{AnonymousAccess, UserHistory};
use super::bans::{BanSource, Bans};
use super::bound_ids::BoundIds;
use super::chain::User;
use super::client_binding::ConfiguredLogins;
use super::database::Database;
use super::enrollment::Enrollments;
use super::flapping::FlapDetector;
use super::hash::StoredHash;
use super::hash_pool::HashPool;
use super::http::{HttpAuthError, HttpAuthenticator, HttpCounts};
use super::jwt::{JwtVerifier, Token};
use super::jwt_keys::JwtKeysError;
use super::logins::Logins;
use super::open_logins::{LoginRules, OpenLogins};
use super::password_file::{PasswordFile, PasswordFileError};
use super::permissions::Permissions;
use super::refused::RefusedLogins;
use super::services::ServiceLogins;
use super::stored_users::StoredUsers;
use super::tenant_identity::TenantIdentities;
use super::token_purpose::ConsoleClient;
use super::verifier::{NoRandom, PasswordVerifier, VerifierLimits};
use mast_base::shares::Shares;
use mast_config::bans::Ban;
use mast_config::{Authenticator, Config, Listener};

/// Why authentication cannot be set up.
#[derive(Debug, thiserror::Error)]
pub enum AuthError {
    #[error("password file {0}")]
    Passwords(#[from] PasswordFileError),
    #[error("access control list {0}")]
    Acl(#[from] AclFileError),
    #[error("token keys {0}")]
    Jwt(#[from] JwtKeysError),
    #[error(transparent)]
    Http(#[from] HttpAuthError),
    #[error(transparent)]
    Random(#[from] NoRandom),
}

/// A user created through the admin API and held in the store.
#[derive(Debug, Clone)]
pub struct StoredUser {
    pub tenant: Arc<str>,
    pub name: String,
    pub hash: StoredHash,
    /// Pattern that the client id must match; `*` matches any text and `%u` is the user name.
    pub client_id: Option<String>,
    /// For the placeholders and conditions of rules.
    pub attributes: BTreeMap<String, String>,
    /// Whether the user is exempt from its tenant's rules.
    pub superuser: bool,
    pub groups: Vec<String>,
}

/// The client id restriction and claims of a stored user.
#[derive(Debug, Clone, Default)]
pub struct Profile {
    /// Pattern that the client id must match; `*` matches any text.
    pub client_id: Option<String>,
    /// The claims that authorization rules can refer to.
    pub claims: Claims,
}

/// The active authentication state, shared by listeners and shards.
pub struct AuthState {
    /// It is here because refused logins are part of it.
    activity: ActivityLog,
    passwords: ArcSwapOption<PasswordVerifier>,
    /// Checks all passwords, so that its limits apply to the whole process. `passwords` is either empty or this same
    /// verifier.
    verifier: Arc<PasswordVerifier>,
    /// The users of the listeners that have their own password file.
    listener_logins: ArcSwap<BTreeMap<String, Arc<Logins>>>,
    anonymous: RwLock<AnonymousAccess>,
    open_logins: OpenLogins,
    /// Whether the node or a tenant has a password file. The lock orders updates of `passwords`.
    has_files: Mutex<bool>,
    stored: Arc<StoredUsers>,
    tokens: ArcSwapOption<JwtVerifier>,
    http: ArcSwapOption<HttpAuthenticator>,
    http_counts: Arc<HttpCounts>,
    database: ArcSwapOption<Database>,
    console: ArcSwapOption<ConsoleClient>,
    /// Settings from the admin API.
    from_admin: AdminSettings,
    permissions: ArcSwap<Permissions>,
    configured_logins: ArcSwap<ConfiguredLogins>,
    enrollments: Enrollments,
    /// The active client bans.
    pub bans: Arc<Bans>,
    /// The client IDs that belong to stored users.
    pub bound_ids: BoundIds,
    /// Recently refused logins and their reasons.
    pub refused: RefusedLogins,
    /// Detects clients that reconnect too often.
    pub flapping: FlapDetector,
    shares: Arc<Shares>,
    identities: OnceLock<TenantIdentities>,
    rotations: Rotations,
    services: ServiceLogins,
}

/// Authenticators and listener chains set through the admin API. An authenticator in the configuration takes precedence
/// over the one here.
#[derive(Default)]
struct AdminSettings {
    tokens: ArcSwapOption<JwtVerifier>,
    http: ArcSwapOption<HttpAuthenticator>,
    /// Authenticator chains by listener name.
    chains: ArcSwap<BTreeMap<String, Vec<Authenticator>>>,
}

/// Authentication files that have been read and validated, but not yet applied.
pub struct Checked {
    passwords: Option<Logins>,
    listener_logins: BTreeMap<String, Arc<Logins>>,
    anonymous: AnonymousAccess,
    login_rules: LoginRules,
    tokens: Option<JwtVerifier>,
    http: Option<HttpAuthenticator>,
    database: Option<Database>,
    console: Option<ConsoleClient>,
    permissions: Permissions,
    configured_logins: ConfiguredLogins,
    bans: Vec<Ban>,
    /// Names of the listeners that accept passwords and have no fixed tenant.
    multi_tenant_listeners: Vec<String>,
    limits: VerifierLimits,
    /// In bytes.
    memory_budget: u64,
}

impl Checked {
    /// Reads the files named in the configuration. Without any, there are no users and all access is allowed.
    pub fn read(config: &Config) -> Result<Self, AuthError> {
        let auth = &config.auth;
        let shared = auth.password_file.as_deref().map(PasswordFile::read).transpose()?;
        let mut files = BTreeMap::new();
        for (name, tenant) in &config.tenant_sections {
            if let Some(path) = &tenant.password_file {
                files.insert(Arc::from(name.as_str()), PasswordFile::read(path)?);
            }
        }
        let mut listener_logins = BTreeMap::new();
        for listener in &config.listeners {
            if let Some(path) = &listener.password_file {
                listener_logins
                    .insert(listener.name.clone(), Arc::new(Logins::shared(PasswordFile::read(path)?)));
            }
        }
        let permissions = Permissions::read(config)?;
        let passwords = (shared.is_some() || !files.is_empty()).then(|| Logins::new(shared, files));
        let tokens = if config.jwt.is_configured() { Some(JwtVerifier::new(&config.jwt)?) } else { None };
        let mut configured_logins = ConfiguredLogins::new(config, passwords.as_ref(), &listener_logins);
        if let Ok(registry) = Registry::placed(&config.placed_tenants()) {
            configured_logins.check(config, &registry, &permissions.rules(&registry), tokens.as_ref());
        }
        let is_multi_tenant =
            |l: &&Listener| l.tenant.is_none() && l.authenticators.contains(&Authenticator::Password);
        Ok(Self {
            passwords,
            listener_logins,
            anonymous: AnonymousAccess::new(config),
            login_rules: LoginRules::of(config),
            tokens,
            http: HttpAuthenticator::new(&config.http_auth)?,
            database: Database::of_node(config),
            console: ConsoleClient::of(&config.oidc),
            permissions,
            configured_logins,
            bans: config.bans.clone(),
            multi_tenant_listeners: config
                .listeners
                .iter()
                .filter(is_multi_tenant)
                .map(|l| l.name.clone())
                .collect(),
            limits: VerifierLimits::from_config(auth),
            memory_budget: mast_config::budget::bytes(&config.limits).unwrap_or(u64::MAX),
        })
    }

    /// Warnings for the log, such as outdated hashes.
    pub fn remarks(&self) -> Vec<String> {
        let mut remarks = Vec::new();
        if let Some(logins) = &self.passwords {
            for (tenant, file) in logins.files() {
                warn_about_password_file(&tenant_suffix(tenant), file, &mut remarks);
            }
            if let (Some(user), false) = (logins.ambiguous().first(), self.multi_tenant_listeners.is_empty())
            {
                let n = logins.ambiguous().len();
                let listeners = self.multi_tenant_listeners.join(", ");
                remarks.push(format!(
                    "{n} user names appear in several password files, such as \"{user}\": they must \
                     log in as tenant:user at {listeners}"
                ));
            }
        }
        for (listener, logins) in &self.listener_logins {
            logins.files().for_each(|(_, file)| {
                warn_about_password_file(&format!(" of listener {listener}"), file, &mut remarks)
            });
        }
        self.permissions.remarks(&mut remarks);
        remarks.extend_from_slice(&self.configured_logins.warnings);
        remarks.extend(self.tokens.iter().flat_map(JwtVerifier::remarks));
        remarks
    }
}

/// Returns " of tenant NAME" for use in a warning, or an empty string for the node's file.
pub(super) fn tenant_suffix(tenant: Option<&str>) -> String {
    tenant.map(|t| format!(" of tenant {t}")).unwrap_or_default()
}

fn warn_about_password_file(owner_suffix: &str, file: &PasswordFile, remarks: &mut Vec<String>) {
    remarks.extend_from_slice(file.warnings());
    if file.is_empty() {
        remarks
            .push(format!("the password file{owner_suffix} has no users: nobody can log in with a password"));
    }
    if file.weak_hashes() > 0 {
        let n = file.weak_hashes();
        remarks.push(format!("{n} users{owner_suffix} have weak hashes, which are cheap to guess: set their passwords again with mast passwd"));
    }
}

impl AuthState {
    pub fn new(mut checked: Checked) -> Result<Self, AuthError> {
        let http_counts = Arc::<HttpCounts>::default();
        if let Some(http) = &mut checked.http {
            http.counts = Arc::clone(&http_counts);
        }
        let bans = Arc::new(Bans::default());
        bans.replace(BanSource::Configuration, checked.bans);
        let shares = Arc::default();
        let hash_pool = HashPool::new(&shares, &checked.limits, checked.memory_budget);
        let state = Self {
            passwords: ArcSwapOption::new(None),
            verifier: Arc::new(PasswordVerifier::with_pool(Logins::default(), checked.limits, hash_pool)?),
            listener_logins: ArcSwap::from_pointee(checked.listener_logins),
            anonymous: RwLock::new(checked.anonymous),
            open_logins: OpenLogins::new(checked.login_rules),
            has_files: Mutex::default(),
            stored: Arc::default(),
            bound_ids: BoundIds::default(),
            tokens: ArcSwapOption::from_pointee(checked.tokens),
            http: ArcSwapOption::from_pointee(checked.http),
            http_counts,
            database: ArcSwapOption::from_pointee(checked.database),
            console: ArcSwapOption::from_pointee(checked.console),
            identities: OnceLock::new(),
            rotations: Rotations::default(),
            services: ServiceLogins::default(),
            from_admin: AdminSettings::default(),
            permissions: ArcSwap::from_pointee(checked.permissions),
            configured_logins: ArcSwap::from_pointee(checked.configured_logins),
            enrollments: Enrollments::default(),
            bans,
            refused: RefusedLogins::default(),
            activity: ActivityLog::for_budget(checked.memory_budget),
            flapping: FlapDetector::default(),
            shares,
        };
        state.set_files(checked.passwords);
        Ok(state)
    }

    /// The broker's resource accounting. It lives here because logins are the first to need it.
    pub const fn shares(&self) -> &Arc<Shares> {
        &self.shares
    }

    /// Passes the users of the password files to the verifier, together with the stored ones.
    fn set_files(&self, files: Option<Logins>) {
        let mut has_files = lock(&self.has_files);
        *has_files = files.is_some();
        self.verifier.replace(files.unwrap_or_default().with_stored(&self.stored));
        self.offer_passwords(&has_files);
    }

    fn offer_passwords(&self, has_files: &MutexGuard<'_, bool>) {
        let has_users =
            **has_files || !self.stored.is_empty() || self.enrollments.exist() || self.services.exist();
        if has_users != self.passwords.load().is_some() {
            self.passwords.store(has_users.then(|| Arc::clone(&self.verifier)));
        }
    }

    /// Sets or removes one stored user. `holder` is the tenant whose user of this name needs no `tenant:` prefix.
    pub fn set_stored_user(&self, tenant: &str, name: &str, user: Option<StoredUser>, holder: Option<&str>) {
        let is_first = user.is_some() && !self.stored.has_tenant(tenant);
        self.stored.set(tenant, name, user, holder);
        if is_first {
            // The tenant's listeners no longer use the node's password file.
            self.open_logins.check_tenant(tenant);
        }
        self.offer_passwords(&lock(&self.has_files));
    }

    /// The profile of a stored user. `None` if there is no such user, or it has no client id pattern and no claims.
    pub fn profile(&self, tenant: &str, user: &str) -> Option<Profile> {
        self.stored.profile(tenant, user)
    }

    /// Applies reloaded files. The password verifier keeps its limits until a restart.
    pub fn replace(&self, mut checked: Checked) -> Result<(), AuthError> {
        self.anonymous.write().unwrap_or_else(PoisonError::into_inner).reload(checked.anonymous);
        self.set_files(checked.passwords);
        self.listener_logins.store(Arc::new(checked.listener_logins));
        if let (Some(new), Some(old)) = (&checked.tokens, self.tokens.load_full()) {
            new.adopt(&old);
        }
        self.tokens.store(checked.tokens.map(Arc::new));
        if let Some(http) = &mut checked.http {
            http.counts = Arc::clone(&self.http_counts);
        }
        self.http.store(checked.http.map(Arc::new));
        self.database.store(checked.database.map(Arc::new));
        self.console.store(checked.console.map(Arc::new));
        self.bans.replace(BanSource::Configuration, checked.bans);
        self.permissions.store(Arc::new(checked.permissions));
        self.configured_logins.store(Arc::new(checked.configured_logins));
        self.open_logins.set_rules(checked.login_rules);
        Ok(())
    }

    pub const fn open_logins(&self) -> &OpenLogins {
        &self.open_logins
    }

    pub fn anonymous(&self) -> RwLockReadGuard<'_, AnonymousAccess> {
        self.anonymous.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds where stored users exist or have existed. That can withdraw anonymous logins.
    pub fn add_user_history(&self, users: UserHistory) {
        let has_ended = self.anonymous.write().unwrap_or_else(PoisonError::into_inner).add_users(users);
        if has_ended {
            self.open_logins.check_again();
        }
    }

    /// The password verifier; `None` if there are no node or tenant password files and no stored users.
    pub fn passwords(&self) -> Option<Arc<PasswordVerifier>> {
        self.passwords.load_full()
    }

    /// Whether this is an enabled stored user of a tenant, or is in a password file that may apply to it.
    pub fn has_password_user(&self, tenant: &str, user: &str) -> bool {
        self.stored.find(tenant, user).is_some_and(|found| found.known) || self.has_file_user(tenant, user)
    }

    /// Whether this user is in a password file that may apply to the tenant.
    pub fn has_file_user(&self, tenant: &str, user: &str) -> bool {
        let has_user = |logins: &Logins| logins.has_file_user(tenant, user);
        has_user(&self.verifier.logins())
            || self.listener_logins.load().values().any(|logins| has_user(logins))
    }

    pub const fn enrollments(&self) -> &Enrollments {
        &self.enrollments
    }

    /// While there is an enrollment, user names are checked even if no user exists yet.
    pub fn set_has_enrollments(&self, exist: bool) {
        self.enrollments.set_exist(exist);
        self.offer_passwords(&lock(&self.has_files));
    }

    /// The users that can log in at a listener with a password.
    pub fn logins_at(&self, listener: &str) -> Option<Arc<Logins>> {
        self.listener_logins.load().get(listener).cloned().or_else(|| Some(self.passwords()?.logins()))
    }

    pub const fn activity(&self) -> &ActivityLog {
        &self.activity
    }

    pub const fn verifier(&self) -> &Arc<PasswordVerifier> {
        &self.verifier
    }

    pub const fn rotations(&self) -> &Rotations {
        &self.rotations
    }

    pub const fn services(&self) -> &ServiceLogins {
        &self.services
    }

    /// Sets the digest of each service's secret. While there is a service, user names are checked even if no user exists.
    pub fn set_services(&self, digests: BTreeMap<String, String>) {
        self.services.replace(digests);
        self.offer_passwords(&lock(&self.has_files));
    }

    /// Whether any password file, stored user or database of the node exists.
    pub fn has_passwords(&self) -> bool {
        self.passwords().is_some()
            || !self.listener_logins.load().is_empty()
            || self.database.load().is_some()
    }

    /// The node's database of users.
    pub fn database(&self) -> Option<Arc<Database>> {
        self.database.load_full()
    }

    /// Like [`AuthState::database`], unless the listener has its own password file.
    pub(super) fn database_at(&self, listener: &str) -> Option<Arc<Database>> {
        self.database().filter(|_| !self.listener_logins.load().contains_key(listener))
    }

    /// Builds the [`User`] for a successful password login.
    pub fn user(&self, tenant: Option<&str>, name: &str) -> User {
        let Profile { client_id, claims } =
            tenant.and_then(|tenant| self.profile(tenant, name)).unwrap_or_default();
        User {
            name: name.to_owned(),
            tenant: tenant.map(str::to_owned),
            client_id,
            claims,
            ..User::default()
        }
    }

    /// The JWT verifier; `None` if no keys are configured.
    pub fn tokens(&self) -> Option<Arc<JwtVerifier>> {
        self.tokens.load_full().or_else(|| self.from_admin.tokens.load_full())
    }

    /// Refuses an accepted token if it was issued for signing on to the console.
    pub(super) fn unless_console_token(&self, token: &[u8], verdict: Token) -> Token {
        let console = self.console.load();
        if matches!(verdict, Token::Accepted(_))
            && console.as_ref().is_some_and(|console| console.owns(token))
        {
            return Token::Refused(
                "it is an ID token of the console; devices need another client than oidc.client_id",
            );
        }
        verdict
    }

    /// The HTTP authenticator; `None` if none is configured.
    pub fn http(&self) -> Option<Arc<HttpAuthenticator>> {
        self.http.load_full().or_else(|| self.from_admin.http.load_full())
    }

    /// Sets the JWT verifier from the admin API. It is used only if the configuration has none.
    pub fn set_tokens(&self, tokens: Option<JwtVerifier>) {
        if let (Some(new), Some(old)) = (&tokens, self.from_admin.tokens.load_full()) {
            new.adopt(&old);
        }
        tokens.iter().flat_map(JwtVerifier::remarks).for_each(|remark| mast_base::warn!("{remark}"));
        self.from_admin.tokens.store(tokens.map(Arc::new));
        self.open_logins.check_again();
    }

    /// Sets the HTTP authenticator from the admin API. It is used only if the configuration has none.
    pub fn set_http(&self, mut http: Option<HttpAuthenticator>) {
        if let Some(http) = &mut http {
            http.counts = Arc::clone(&self.http_counts);
        }
        self.from_admin.http.store(http.map(Arc::new));
        self.open_logins.check_again();
    }

    /// Sets authenticator chains by listener name. They override the chains in the configuration.
    pub fn set_chains(&self, chains: BTreeMap<String, Vec<Authenticator>>) {
        self.from_admin.chains.store(Arc::new(chains));
        self.open_logins.check_again();
    }

    /// The listener's current chain: the authenticators selected for it that are available, in order.
    pub fn chain(&self, listener: &Listener) -> Vec<Authenticator> {
        let chosen = self.from_admin.chains.load();
        let chain = match chosen.get(&listener.name) {
            Some(chain) => chain.as_slice(),
            None if listener.automatic => &Authenticator::ALL,
            None => &listener.authenticators,
        };
        let is_available = |authenticator: &Authenticator| match authenticator {
            Authenticator::Certificate => {
                listener.proxy_identity || listener.tls.as_ref().is_some_and(|tls| tls.client_ca.is_some())
            }
            Authenticator::Jwt => self.tokens().is_some(),
            Authenticator::Http => self.http().is_some(),
            // Always available, because users can be added at any time.
            Authenticator::Password => true,
        };
        chain.iter().copied().filter(is_available).collect()
    }

    /// The authenticators and host names that tenants have set.
    pub fn identities(&self) -> &TenantIdentities {
        self.identities.get_or_init(|| TenantIdentities::new(&self.shares))
    }

    /// Whether tenants' own authenticators of this kind apply on a listener. Its own password file excludes them.
    pub fn is_open_to_tenants(&self, listener: &Listener, kind: Authenticator) -> bool {
        listener.password_file.is_none() && self.is_selected(listener, kind)
    }

    /// Whether a listener's chain has this kind, even if no such authenticator is set up.
    pub(super) fn is_selected(&self, listener: &Listener, kind: Authenticator) -> bool {
        match self.from_admin.chains.load().get(&listener.name) {
            Some(chain) => chain.contains(&kind),
            None => listener.automatic || listener.authenticators.contains(&kind),
        }
    }

    /// Counters of HTTP authentication results.
    pub fn http_counts(&self) -> &HttpCounts {
        &self.http_counts
    }

    /// Fetches the keys from the JWKS URL at startup and then periodically. Never returns.
    pub async fn keep_keys_fresh(self: Arc<Self>) {
        loop {
            if let Some(tokens) = self.tokens() {
                tokens.keep_fresh().await;
            }
            // Poll, because a reload may replace the verifier and its refresh interval.
            tokio::time::sleep(until_tick(std::time::Duration::from_millis(500))).await;
        }
    }

    pub fn configured_logins(&self) -> Arc<ConfiguredLogins> {
        self.configured_logins.load_full()
    }

    /// The rules of the configuration and its files.
    pub fn permissions(&self) -> Arc<Permissions> {
        self.permissions.load_full()
    }

    /// The active rules, in the form that shards use. Rules of tenants that are not in `registry` are skipped.
    pub fn rules(&self, registry: &Registry) -> Rules {
        self.permissions.load().rules(registry)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mast_core::authz::Access;

    fn config(dir: &std::path::Path) -> Config {
        let text = format!("[auth]\npassword_file = \"{0}/passwd\"\nacl_file = \"{0}/acl\"", dir.display());
        let file = dir.join("mast.toml");
        std::fs::write(&file, text).expect("write");
        let sources = mast_config::Sources { file: Some(file), ..Default::default() };
        let place = mast_config::Place { is_root: true, ..Default::default() };
        mast_config::Sources { place, ..sources }.load().expect("configuration")
    }

    #[test]
    fn an_invalid_file_fails_the_reload_and_the_old_rules_stay_active() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let config = config(dir.path());
        let write = |name: &str, text: &str| std::fs::write(dir.path().join(name), text).expect("write");
        write("passwd", "# nobody\n");
        write("acl", "topic read a\ntopic dev/%c\n");
        let checked = Checked::read(&config).expect("good files");
        let remarks = checked.remarks();
        assert!(remarks.len() == 2 && remarks[1].contains("line 2"), "{remarks:?}");
        let state = AuthState::new(checked).expect("state");
        write("acl", "topic read b\nnonsense\n");
        let error = Checked::read(&config).err().map(|e| e.to_string()).unwrap_or_default();
        assert!(error.contains("acl:2"), "{error}");
        assert!(state.permissions.load().shared().check(None, "c", Access::Receive, "a").allowed);
        write("acl", "topic read b\n");
        state.replace(Checked::read(&config).expect("good files")).expect("replace");
        assert!(!state.permissions.load().shared().check(None, "c", Access::Receive, "a").allowed);
        assert!(state.passwords().is_some());
    }
}
