//! The client certificates of a listener's open connections, so that a new CRL or the removal of a CA can close them.

use super::{Authorities, CrlSet};
use futures_util::task::AtomicWaker;
use mast_base::sync::lock;
use mast_config::certificate_rule::Fingerprint;
use rustls::pki_types::{CertificateDer, UnixTime};
use std::collections::HashMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::task::Waker;

struct Peer {
    chain: Vec<CertificateDer<'static>>,
    /// The CAs and the time of the handshake: a certificate can still be revoked after it has expired.
    authorities: Arc<Authorities>,
    accepted: UnixTime,
    revoked: AtomicBool,
    task: AtomicWaker,
}

impl Peer {
    fn check(&self, trusted: &Authorities, crls: Option<&CrlSet>) {
        let is_revoked =
            crls.is_some_and(|crls| self.authorities.has_revoked(&self.chain, self.accepted, crls));
        if is_revoked || !trusted.still_trust(&self.authorities, &self.chain, self.accepted) {
            self.revoked.store(true, Ordering::Release);
            self.task.wake();
        }
    }
}

#[derive(Default)]
pub(crate) struct Connections {
    open: Mutex<HashMap<u64, Arc<Peer>>>,
    next_id: AtomicU64,
}

impl Connections {
    /// Tracks a verified chain until the result is dropped.
    pub fn track(
        self: &Arc<Self>,
        chain: Vec<CertificateDer<'static>>,
        authorities: Arc<Authorities>,
        accepted: UnixTime,
    ) -> TrackedCertificate {
        let (revoked, task) = (AtomicBool::new(false), AtomicWaker::new());
        let peer = Arc::new(Peer { chain, authorities, accepted, revoked, task });
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        lock(&self.open).insert(id, Arc::clone(&peer));
        TrackedCertificate { connections: Arc::clone(self), id, peer }
    }

    pub fn is_empty(&self) -> bool {
        lock(&self.open).is_empty()
    }

    /// Marks and wakes the connections that `crls` revoke, or whose CA is no longer `trusted`. It parses every chain, so call
    /// it where it may block.
    pub fn check(&self, trusted: &Authorities, crls: Option<&CrlSet>) {
        let peers = Vec::from_iter(lock(&self.open).values().cloned());
        peers.iter().for_each(|peer| peer.check(trusted, crls));
    }
}

/// The client certificate of one connection.
pub struct TrackedCertificate {
    connections: Arc<Connections>,
    id: u64,
    peer: Arc<Peer>,
}

impl TrackedCertificate {
    pub(in crate::listen) fn check(&self, trusted: &Authorities, crls: Option<&CrlSet>) {
        self.peer.check(trusted, crls);
    }

    /// The fingerprints of the CA that issued it. This verifies the chain again.
    pub fn issuers(&self) -> Option<Vec<Fingerprint>> {
        self.peer.authorities.fingerprints(&self.peer.chain, self.peer.accepted)
    }

    /// Also true if its CA is no longer trusted.
    pub fn is_revoked(&self) -> bool {
        self.peer.revoked.load(Ordering::Acquire)
    }

    /// Call before [`TrackedCertificate::is_revoked`], or a revocation in between would be missed.
    pub fn wake_on_revocation(&self, waker: &Waker) {
        self.peer.task.register(waker);
    }
}

impl Drop for TrackedCertificate {
    fn drop(&mut self) {
        lock(&self.connections.open).remove(&self.id);
    }
}

impl fmt::Debug for TrackedCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TrackedCertificate")
    }
}
