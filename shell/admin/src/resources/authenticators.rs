//! Authenticator settings made through the API, where the configuration file does not set them: the settings of `jwt`
//! and `http`, and each listener's authenticator chain.

use super::listeners::chain_of;
use crate::Admin;
use crate::changes::reconcile::{Cause, Resource};
use crate::objects::authenticators::{AuthenticatorObject, ChainObject};
use crate::objects::listeners::ListenerObject;
use crate::state::Stored;
use mast_base::model::problem::Problem;
use mast_base::task;
use mast_config::given::{self};
use mast_config::{Authenticator, ConfigErrors};
use mast_net::auth::http::HttpAuthenticator;
use mast_net::auth::jwt::JwtVerifier;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

/// How long the reachability check waits for a TCP connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// A validated authenticator that is not active yet. `None` disables it.
pub enum Prepared {
    Jwt(Option<Box<JwtVerifier>>),
    Http(Option<Box<HttpAuthenticator>>),
}

impl AuthenticatorObject {
    /// Validates the settings and reads the files that they name. Blocks while reading.
    ///
    /// # Errors
    /// Names the setting or the file that cannot be used.
    pub fn prepare(&self) -> Result<Prepared, Problem> {
        let bad = |error: &dyn Display| Problem::invalid(error.to_string(), "correct it and send it again");
        if self.name == Authenticator::Jwt.as_str() {
            let settings = given::jwt(&self.settings).map_err(|e: ConfigErrors| bad(&e))?;
            let verifier = JwtVerifier::new(&settings).map_err(|e| bad(&e))?;
            return Ok(Prepared::Jwt(self.enabled.then(|| Box::new(verifier))));
        }
        let settings = given::http(&self.settings).map_err(|e: ConfigErrors| bad(&e))?;
        let http = HttpAuthenticator::new(&settings).map_err(|e| bad(&e))?;
        Ok(Prepared::Http(http.filter(|_| self.enabled).map(Box::new)))
    }

    /// The URL that the authenticator contacts, if any.
    fn server(&self) -> Option<&str> {
        ["url", "jwks_url"].iter().find_map(|key| self.settings.get(*key)?.as_str())
    }

    /// A warning if the authenticator's server does not accept a connection. This is not an error, because the server
    /// may start later.
    pub async fn unreachable(&self) -> Option<String> {
        let uri: hyper::Uri = self.server()?.trim().parse().ok()?;
        let port = uri.port_u16().unwrap_or(if uri.scheme_str() == Some("https") { 443 } else { 80 });
        let host = uri.host()?.trim_start_matches('[').trim_end_matches(']');
        let why =
            match tokio::time::timeout(CONNECT_TIMEOUT, tokio::net::TcpStream::connect((host, port))).await {
                Ok(Ok(_)) => return None,
                Ok(Err(error)) => error.to_string(),
                Err(_) => "timed out".to_owned(),
            };
        Some(format!(
            "{host}:{port} cannot be reached now ({why}); clients that need it are refused until it can"
        ))
    }
}

/// Disables an authenticator, unless the configuration file sets it.
pub fn turn_off(admin: &Admin, name: &str) {
    let (config, auth) = (admin.control.config(), &admin.control.auth);
    if name == Authenticator::Jwt.as_str() && !config.jwt.is_configured() {
        auth.set_tokens(None);
    } else if name == Authenticator::Http.as_str() && config.http_auth.url.is_none() {
        auth.set_http(None);
    }
}

impl Resource for AuthenticatorObject {
    async fn reconcile(admin: &Arc<Admin>, cause: Cause<'_>) -> Result<(), Problem> {
        cause.deleted::<Self>(admin).concat().iter().for_each(|name| turn_off(admin, name));
        // A local request installs the authenticator that it validated before the commit.
        if matches!(cause, Cause::Startup | Cause::Reload | Cause::Remote(_)) {
            admin.apply_authenticators().await;
        }
        Ok(())
    }
}

impl Resource for ChainObject {
    async fn reconcile(admin: &Arc<Admin>, cause: Cause<'_>) -> Result<(), Problem> {
        if cause.changes_state() {
            admin.apply_chains();
        }
        Ok(())
    }
}

impl Admin {
    /// Activates a validated authenticator.
    pub fn use_authenticator(&self, prepared: Prepared) {
        match prepared {
            Prepared::Jwt(verifier) => self.control.auth.set_tokens(verifier.map(|v| *v)),
            Prepared::Http(http) => self.control.auth.set_http(http.map(|h| *h)),
        }
    }

    /// Applies all stored authenticators. If an authenticator's files are no longer usable, it keeps its previous
    /// settings.
    pub async fn apply_authenticators(self: &Arc<Admin>) {
        let all = Vec::from_iter(self.state().authenticators.values().cloned());
        for Stored { value: object, revision } in all {
            let name = object.name.clone();
            // Disabling must not depend on this node's files.
            if !object.enabled {
                turn_off(self, &name);
                continue;
            }
            let cause = match task::spawn_blocking(move || object.prepare()).await {
                Ok(Ok(prepared)) => {
                    self.use_authenticator(prepared);
                    continue;
                }
                Ok(Err(problem)) => problem.message,
                Err(error) => error.to_string(),
            };
            mast_base::error!(
                authenticator = name,
                "failed to update authenticator; keeping the previous settings: {cause}"
            );
            self.progress.add_failure(revision, cause);
        }
    }

    /// Applies the stored authenticator chains of all listeners.
    pub fn apply_chains(&self) {
        let config = self.control.config();
        let state = self.state();
        let api_chains = state.listeners.values().map(|stored| &stored.value);
        let api_chains =
            api_chains.map(|listener: &ListenerObject| (&listener.name, &listener.authenticators));
        let accepts_api_chain =
            |name: &String| config.listeners.iter().any(|l| l.name == *name && l.automatic);
        let file_chains = state
            .chains
            .values()
            .map(|stored| &stored.value)
            .filter(|chain| accepts_api_chain(&chain.listener));
        let file_chains = file_chains.map(|chain| (&chain.listener, &chain.authenticators));
        let mut chains = BTreeMap::new();
        for (listener, names) in api_chains.chain(file_chains) {
            match chain_of(names) {
                Ok(chain) => {
                    chains.insert(listener.clone(), chain);
                }
                // Not expected: the chain was validated before it was stored.
                Err(problem) => mast_base::error!(
                    listener,
                    "failed to apply the listener's authenticator chain: {}",
                    problem.message
                ),
            }
        }
        self.control.auth.set_chains(chains);
    }
}
