//! Takes an authenticated connection of a service from the acceptor: counts it, audits it and starts its relay.

use super::connection;
use crate::Admin;
use mast_base::model::problem::Problem;
use mast_base::task;
use mast_core::codec::Reason;
use mast_core::identity::SERVICE_USER_PREFIX;
use mast_net::auth::services::ServiceConnection;
use std::sync::Arc;
use std::time::Duration;

/// A login waits at most this long for its audit record. A backend must be able to drain a store that is full.
const AUDIT_TIMEOUT: Duration = Duration::from_secs(2);
/// How often that record is tried if other edges interrupt it.
const MAX_ATTEMPTS: usize = 3;

async fn note_login(admin: Arc<Admin>, who: String, object: String) -> Result<u64, Problem> {
    let mut batch = admin.batch(&who);
    batch.note("login", object, None)?;
    admin.commit(batch).await
}

async fn audit(admin: Arc<Admin>, service: String, peer: String) {
    let mut outcome = Err(Problem::write_conflict());
    for _ in 0..MAX_ATTEMPTS {
        if outcome.as_ref().is_err_and(Problem::is_write_conflict) {
            let who = format!("{SERVICE_USER_PREFIX}{service}");
            let object = format!("service/{service}/{peer}");
            outcome = admin.change(move |admin| note_login(admin, who, object)).await;
        }
    }
    if let Err(problem) = outcome {
        mast_base::warn!(service, peer, problem = problem.message, "failed to audit a service's login");
    }
}

fn refuse(mut connection: ServiceConnection, reason: Reason, cause: &str) {
    let mut raw = Vec::new();
    let encoded = connection.transport.send(&connection.admission.refusal(reason), &mut raw);
    // The connection closes whether or not the refusal arrives.
    encoded.and_then(|()| connection.socket.write_now(&raw)).unwrap_or_default();
    mast_base::warn!(service = connection.login.name, peer = connection.peer, cause, "login refused");
}

pub(super) async fn accept(admin: Arc<Admin>, connection: ServiceConnection) {
    let Some(registration) = admin.services.register(&connection.login.name) else {
        return refuse(
            connection,
            Reason::QUOTA_EXCEEDED,
            "the service has too many connections on this node",
        );
    };
    if admin.edge.get().is_some_and(|edge| edge.is_draining()) {
        return refuse(connection, Reason::USE_ANOTHER_SERVER, "this edge is draining");
    }
    // The threads of the connectors, so that a backlog does not delay logins.
    let Ok(runtime) = admin.connectors.threads.handle() else {
        return refuse(connection, Reason::SERVER_UNAVAILABLE, "cannot start a thread");
    };
    if registration.takes_audit_turn(connection.admission.identity.claims.source, admin.clock.mono().0 / 1000)
    {
        let audited =
            task::spawn(audit(Arc::clone(&admin), connection.login.name.clone(), connection.peer.clone()));
        drop(tokio::time::timeout(AUDIT_TIMEOUT, audited).await);
    }
    task::spawn_on(&runtime, connection::run(admin, connection, registration));
}
