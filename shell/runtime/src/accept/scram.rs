//! The steps of SCRAM-SHA-256, in CONNECT and in re-authentication.

use super::authenticate::{Authenticator, reason, refuse};
use bytes::Bytes;
use mast_core::codec::Reason;
use mast_core::conn::handshake::AuthOutcome;
use mast_core::time::{Mono, Now};
use mast_net::auth::scram::{Exchange, METHOD};
use mast_net::auth::{LoginDiagnostics, Logins};
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};

/// How long a connected client may take for its proof.
const RENEWAL_TIMEOUT_MS: u64 = 60_000;

/// One SCRAM message from a client, with its context.
pub(super) struct ScramStep<'a> {
    /// `None` if the listener accepts no passwords.
    pub logins: Option<Arc<Logins>>,
    pub tenant: Option<&'a str>,
    pub client_id: &'a str,
    pub data: Option<Bytes>,
    pub ip: Option<IpAddr>,
}

type Renewal = (Box<Exchange>, Mono);

/// The unfinished exchanges of connected clients, by tenant and client ID, with their deadlines.
#[derive(Default)]
pub(super) struct Renewals(Mutex<HashMap<ClientKey, Renewal>>);

type ClientKey = (Option<String>, Box<str>);

impl Authenticator {
    pub(super) fn scram_step(
        &self,
        step: ScramStep<'_>,
        exchange: &mut Option<Box<Exchange>>,
        now: Now,
        diagnostics: &mut LoginDiagnostics,
    ) -> AuthOutcome {
        let ScramStep { logins, tenant, client_id, data, ip } = step;
        let data = data.unwrap_or_default();
        let Some(logins) = logins else {
            diagnostics.record("method", "not supported by this listener");
            return refuse(Reason::BAD_AUTHENTICATION_METHOD);
        };
        let Some(started) = exchange.take() else {
            let Some((started, challenge)) = Exchange::start(&logins, tenant, &data) else {
                diagnostics.record(
                    METHOD,
                    "the first message is invalid, or asks for channel binding or another identity",
                );
                return refuse(Reason::NOT_AUTHORIZED);
            };
            *exchange = Some(Box::new(started));
            return AuthOutcome::Continue { data: challenge.into() };
        };
        match self.chains.scram(
            &self.state,
            &logins,
            (*started, &data),
            ip.map(|ip| (tenant, ip)),
            now,
            diagnostics,
        ) {
            Ok((user, proof)) => match self.identify(tenant, Some(user), client_id, ip, now, diagnostics) {
                AuthOutcome::Accept { identity, .. } => {
                    AuthOutcome::Accept { identity, data: Some(proof.into()) }
                }
                refused => refused,
            },
            Err(denial) => refuse(reason(denial)),
        }
    }

    /// Handles a SCRAM message of a re-authenticating client. Its listener is not known here, so the user must be the
    /// tenant's or the node's.
    pub(super) fn renew_scram(
        &self,
        tenant: Option<&str>,
        client_id: Box<str>,
        data: Option<Bytes>,
        now: Now,
        diagnostics: &mut LoginDiagnostics,
    ) -> AuthOutcome {
        let mut renewals = self.renewals.0.lock().unwrap_or_else(PoisonError::into_inner);
        if renewals.len() == renewals.capacity() {
            renewals.retain(|_, (_, deadline)| now.mono < *deadline);
        }
        let key = (tenant.map(str::to_owned), client_id);
        // A proof starts with `c=`. Any other message starts a new exchange.
        let is_proof = data.as_ref().is_some_and(|data| data.starts_with(b"c="));
        let mut exchange = renewals
            .remove(&key)
            .filter(|(_, deadline)| is_proof && now.mono < *deadline)
            .map(|(exchange, _)| exchange);
        let logins = self.state.passwords().map(|verifier| verifier.logins());
        let step = ScramStep { logins, tenant, client_id: &key.1, data, ip: None };
        let response = self.scram_step(step, &mut exchange, now, diagnostics);
        renewals
            .extend(exchange.map(|exchange| (key, (exchange, now.mono.after_millis(RENEWAL_TIMEOUT_MS)))));
        response
    }
}
