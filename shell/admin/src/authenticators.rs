//! Authenticator settings made through the API, where the configuration file does not set them: the settings of `jwt`
//! and `http`, and each listener's authenticator chain.

use super::Admin;
use super::listeners::{ListenerObject, chain_of};
use super::reconcile::{Cause, Resource};
use super::state::Stored;
use mast_base::masking::mask_field;
use mast_base::model::problem::Problem;
use mast_base::model::records::Object;
use mast_base::task;
use mast_config::given::{self, Settings};
use mast_config::login_settings::TokenBinding;
use mast_config::secret;
use mast_config::{Authenticator, ConfigErrors};
use mast_net::auth::http::HttpAuthenticator;
use mast_net::auth::jwt::JwtVerifier;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

/// How long the reachability check waits for a TCP connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// The settings of an authenticator.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct AuthenticatorObject {
    /// `jwt` or `http`.
    pub name: String,
    /// A disabled authenticator is skipped, but keeps its settings.
    pub enabled: bool,
    /// The keys of `[jwt]` or `[http_auth]`.
    pub settings: Settings,
}

impl Object for AuthenticatorObject {
    const KIND: &'static str = "authenticator";

    fn name(&self) -> Vec<String> {
        vec![self.name.clone()]
    }

    fn tenant(&self) -> Option<&str> {
        None
    }

    fn shown(&self) -> Value {
        json!({ "name": self.name, "enabled": self.enabled, "settings": self.open_settings() })
    }
}

/// The authenticator chain of a listener that the configuration file defines.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ChainObject {
    pub listener: String,
    pub authenticators: Vec<String>,
}

impl Object for ChainObject {
    const KIND: &'static str = "chain";

    fn name(&self) -> Vec<String> {
        vec![self.listener.clone()]
    }

    fn tenant(&self) -> Option<&str> {
        None
    }
}

/// A validated authenticator that is not active yet. `None` disables it.
pub enum Prepared {
    Jwt(Option<Box<JwtVerifier>>),
    Http(Option<Box<HttpAuthenticator>>),
}

/// The entries of `headers`. `None` if it is neither a list of strings nor a string.
fn header_lines(headers: &Value) -> Option<Vec<&str>> {
    match headers {
        Value::String(text) => Some(text.split(',').map(str::trim).filter(|line| !line.is_empty()).collect()),
        Value::Array(items) => items.iter().map(Value::as_str).collect(),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::Object(_) => None,
    }
}

fn redacted(header: &str) -> String {
    format!("{}: ...", header.split(':').next().unwrap_or_default().trim())
}

impl AuthenticatorObject {
    /// The settings that are safe to show: header values are redacted.
    pub fn open_settings(&self) -> Settings {
        let mut settings = Settings::from_iter(
            self.settings.iter().map(|(key, value)| (key.clone(), mask_field(key, value))),
        );
        if let Some(headers) = settings.get_mut("headers") {
            *headers =
                header_lines(headers).map_or(json!("..."), |lines| lines.into_iter().map(redacted).collect());
        }
        settings
    }

    /// Replaces each header or other value that is in the form of [`Self::open_settings`] with the one in `stored`.
    #[doc(hidden)]
    pub fn restore_headers(&mut self, stored: &Settings) -> Result<(), Problem> {
        for (key, value) in &mut self.settings {
            *value = secret::restored(key, value, stored)
                .map_err(|what| Problem::invalid(what, "send the secret itself").at("settings"))?;
        }
        let Some(headers) = self.settings.get_mut("headers") else { return Ok(()) };
        let Some(mut lines) = header_lines(headers) else { return Ok(()) };
        let mut unused = stored.get("headers").and_then(header_lines).unwrap_or_default();
        for line in lines
            .iter_mut()
            .filter(|line| line.split_once(':').is_some_and(|(_, value)| value.trim() == "..."))
        {
            let shown = redacted(line);
            let at = unused.iter().position(|header| redacted(header).eq_ignore_ascii_case(&shown));
            *line = unused.remove(at.ok_or_else(|| {
                let what = format!("\"{shown}\" stands for a stored header, but none has this name");
                Problem::invalid(what, "send the header with its value").at("settings")
            })?);
        }
        *headers = json!(lines);
        Ok(())
    }

    /// Validates the settings and reads the files that they name. Blocks while reading.
    ///
    /// # Errors
    /// Names the setting or the file that cannot be used.
    pub fn prepare(&self) -> Result<Prepared, Problem> {
        let bad = |error: &dyn Display| Problem::invalid(error.to_string(), "correct it and send it again");
        if self.name == Authenticator::Jwt.as_str() {
            let settings = given::jwt(&self.settings).map_err(|e: ConfigErrors| bad(&e))?;
            let verifier = JwtVerifier::new(&settings)
                .map_err(|e| bad(&e))?
                .with_binding(&TokenBinding::of(&self.settings));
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
                Ok(Err(problem)) => problem.what,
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
                    problem.what
                ),
            }
        }
        self.control.auth.set_chains(chains);
    }
}
