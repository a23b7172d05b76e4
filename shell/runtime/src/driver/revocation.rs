//! Closes a connection when its client certificate is revoked, its login is withdrawn, or it is banned before its CONNACK.

use super::Driver;
use super::conn::Closing;
use mast_core::admin_request::AdminRequest;
use mast_core::admin_request::lockout::{Lockout, LockoutAction};
use mast_core::codec::Reason;
use mast_core::ids::ConnId;
use mast_core::shard::input::Input;
use mast_core::time::Now;
use mast_net::auth::login_basis::LoginBasis;
use std::task::Waker;

/// The tokens of admin requests start at 1, so the response to this one is discarded.
const NO_RESPONSE: u64 = 0;
/// A shard names at most this many of the clients that it disconnects at once.
const MAX_LOGGED_WITHDRAWALS: usize = 100;

impl Driver {
    /// Closes the connection if its certificate is revoked. Otherwise a later revocation wakes `waker`.
    pub(super) fn close_if_revoked(&mut self, id: ConnId, waker: &Waker) {
        let Some(io) = self.slot(id).filter(|io| io.closing == Closing::No) else { return };
        let Some(certificate) = &io.certificate else { return };
        certificate.wake_on_revocation(waker);
        if !certificate.is_revoked() {
            return;
        }
        let peer = io.peer.clone();
        (self.setup.log)("certificate revoked", &|| {
            mast_base::warn!(%peer, "disconnected: the client certificate is revoked, or its CA was removed");
        });
        self.close_as_unauthorized(id);
    }

    /// Whether a login was withdrawn on its way to the shard. Logs the cause.
    pub(super) fn is_withdrawn(&self, basis: &LoginBasis, peer: &str) -> bool {
        let Some(cause) = self.setup.logins.withdrawal(basis) else {
            return false;
        };
        (self.setup.log)(cause, &|| {
            mast_base::warn!(%peer, user = basis.user(), cause, "login refused");
        });
        true
    }

    pub(super) fn close_withdrawn_logins(&mut self) {
        let mut withdrawn = Vec::new();
        for (idx, slot) in (0..).zip(&self.slots) {
            if let Some(io) = &slot.io
                && io.closing == Closing::No
                && let Some(basis) = &io.login_basis
                && let Some(cause) = basis.withdrawal()
            {
                if withdrawn.len() < MAX_LOGGED_WITHDRAWALS {
                    let peer = &io.peer;
                    mast_base::warn!(%peer, user = basis.user(), "disconnected: {cause}");
                }
                withdrawn.push(ConnId { idx, generation: slot.generation });
            }
        }
        if withdrawn.len() > MAX_LOGGED_WITHDRAWALS {
            let count = withdrawn.len() - MAX_LOGGED_WITHDRAWALS;
            mast_base::warn!(count, "disconnected further clients whose login was withdrawn");
        }
        for id in withdrawn {
            self.close_as_unauthorized(id);
        }
    }

    /// Refuses the waiting CONNECTs of banned clients, which a search of the sessions cannot find. It does nothing unless such a
    /// search has begun since the last call.
    pub(super) fn refuse_banned_applicants(&mut self, now: Now) {
        let logins = &self.setup.logins;
        let evictions = logins.evictions();
        if std::mem::replace(&mut self.checked_evictions, evictions) == evictions {
            return;
        }
        let banned = self.shard.applicants().filter(|applicant| logins.is_banned(applicant));
        let requests = Vec::from_iter(banned.map(|applicant| Lockout {
            tenant: applicant.tenant,
            client: applicant.client_id.into(),
            action: LockoutAction::RefuseConnect(applicant.conn),
        }));
        for request in requests {
            self.shard.handle(
                now,
                Input::AdminRequest { token: NO_RESPONSE, request: AdminRequest::Lockout(request) },
            );
        }
    }

    fn close_as_unauthorized(&mut self, id: ConnId) {
        // A connection that is waiting to take a session over has none yet, and the client ID is still another's.
        if let Some((tenant, client)) = self.shard.client_on(id) {
            let request = AdminRequest::Disconnect { tenant, client, reason: Reason::NOT_AUTHORIZED };
            self.feed(Input::AdminRequest { token: NO_RESPONSE, request });
        }
        self.start_close(id);
    }
}
