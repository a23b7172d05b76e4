//! The logins of services. A service belongs to no tenant, so its connection goes to a relay instead of a shard.

use super::{ChainRunner, Denial, LoginDiagnostics};
use crate::listen::socket::Socket;
use crate::listen::transport::Transport;
use arc_swap::ArcSwap;
use aws_lc_rs::digest;
use mast_core::conn::handshake::Admission;
use mast_core::identity::SERVICE_USER_PREFIX;
use mast_core::time::Now;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use subtle::ConstantTimeEq;

/// Followed by a service's name, this is its user name in CONNECT. No tenant can be named `_global`.
pub const LOGIN_PREFIX: &str = "_global:";
/// Names this step in the reasons of a refusal.
pub const STEP: &str = "service";

/// An accepted secret.
#[derive(Clone, Debug)]
pub struct ServiceLogin {
    pub name: String,
    digest: String,
}

/// An authenticated connection that has not had its CONNACK.
pub struct ServiceConnection {
    pub login: ServiceLogin,
    pub listener: Arc<str>,
    pub socket: Socket,
    pub transport: Transport,
    /// Its identity has no valid tenant.
    pub admission: Box<Admission>,
    pub peer: String,
    /// Counts the connection until it is dropped.
    pub permit: Box<dyn Send>,
}

type Handler = Box<dyn Fn(ServiceConnection) + Send + Sync>;

/// The services that can log in.
#[derive(Default)]
pub struct ServiceLogins {
    /// The SHA-256 of each one's secret, in lowercase hexadecimal digits.
    digests: ArcSwap<BTreeMap<String, String>>,
    handler: OnceLock<Handler>,
}

fn digest_of(secret: &[u8]) -> String {
    data_encoding::HEXLOWER.encode(digest::digest(&digest::SHA256, secret).as_ref())
}

fn is_same(stored: &str, given: &str) -> bool {
    stored.as_bytes().ct_eq(given.as_bytes()).into()
}

impl ServiceLogins {
    pub(super) fn replace(&self, digests: BTreeMap<String, String>) {
        self.digests.store(Arc::new(digests));
    }

    pub(super) fn exist(&self) -> bool {
        !self.digests.load().is_empty()
    }

    /// Whether rules and origins would take a client with this user name for a service.
    pub fn is_impersonated_by(&self, user: &str) -> bool {
        user.strip_prefix(SERVICE_USER_PREFIX).is_some_and(|name| self.digests.load().contains_key(name))
    }

    /// The service that has this secret.
    pub fn find(&self, secret: &[u8]) -> Option<ServiceLogin> {
        let digest = digest_of(secret);
        let digests = self.digests.load();
        let name = digests.iter().find(|(_, stored)| is_same(stored, &digest))?.0.clone();
        Some(ServiceLogin { name, digest })
    }

    /// Whether the service still exists with that secret.
    pub fn is_valid(&self, login: &ServiceLogin) -> bool {
        self.digests.load().get(&login.name).is_some_and(|stored| is_same(stored, &login.digest))
    }

    /// Only the first call has an effect.
    pub fn set_handler(&self, handler: impl Fn(ServiceConnection) + Send + Sync + 'static) {
        self.handler.get_or_init(|| Box::new(handler));
    }

    pub fn hand_over(&self, connection: ServiceConnection) {
        if let Some(handler) = self.handler.get() {
            handler(connection);
        }
    }
}

impl ChainRunner {
    /// Checks the secret of the service `name`. As for tokens, only failures are limited, so that they cannot lock the service out.
    pub fn service(
        &self,
        services: &ServiceLogins,
        name: &str,
        secret: &[u8],
        source: Option<IpAddr>,
        now: Now,
        diagnostics: &mut LoginDiagnostics,
    ) -> Result<ServiceLogin, Denial> {
        let login = ServiceLogin { name: name.to_owned(), digest: digest_of(secret) };
        if services.is_valid(&login) {
            return Ok(login);
        }
        let mut permit = self.rates.permit(source, Some(&format!("{LOGIN_PREFIX}{name}")), now);
        let is_within_limit = permit.take();
        permit.fail();
        diagnostics.record(STEP, "no service has this name and secret");
        Err(if is_within_limit { Denial::BadUserNameOrPassword } else { Denial::TooManyAttempts })
    }
}
