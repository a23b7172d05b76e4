//! Closes a connection when its client certificate is revoked.

use super::Driver;
use super::conn::Closing;
use mast_core::ask::Ask;
use mast_core::codec::Reason;
use mast_core::ids::ConnId;
use mast_core::shard::input::Input;
use mast_net::listen::revocation::TrackedCertificate;
use std::task::Waker;

/// The tokens of admin requests start at 1, so the response to this one is discarded.
const NO_RESPONSE: u64 = 0;

/// A connection that has presented a client certificate.
pub(super) struct Revocable {
    certificate: Box<TrackedCertificate>,
    client_id: Box<str>,
}

impl Revocable {
    pub fn new(certificate: Box<TrackedCertificate>, client_id: &str) -> Box<Revocable> {
        Box::new(Revocable { certificate, client_id: client_id.into() })
    }

    pub fn is_revoked(&self) -> bool {
        self.certificate.is_revoked()
    }
}

impl Driver {
    /// Closes the connection if its certificate is revoked. Otherwise a later revocation wakes `waker`.
    pub(super) fn close_if_revoked(&mut self, id: ConnId, waker: &Waker) {
        let Some(io) = self.slot(id).filter(|io| io.closing == Closing::No) else { return };
        let Some(revocable) = &io.revocable else { return };
        revocable.certificate.wake_on_revocation(waker);
        if !revocable.is_revoked() {
            return;
        }
        let (tenant, client, peer) = (io.tenant, revocable.client_id.clone(), io.peer.clone());
        (self.setup.log)("certificate revoked", &|| {
            mast_base::warn!(%peer, "disconnected: the client certificate is revoked");
        });
        // The client ID may belong to another connection, such as one that this one is waiting to take over.
        if self.shard.connection_of(tenant, &client) == Some(id) {
            let ask = Ask::Disconnect { tenant, client, reason: Reason::NOT_AUTHORIZED };
            self.feed(Input::Ask { token: NO_RESPONSE, ask });
        }
        self.start_close(id);
    }
}
