//! Opens and closes a connector's delivery window. While it is closed, the backlog stays in the log.

use crate::clients::Clients;
use crate::codec::{Auth, Violation};
use crate::conn::flow_control::{PreviewRequest, WindowUpdate};
use crate::conn::protocol_error;
use crate::context::Context;
use crate::delivery::{pages, previews};
use crate::ids::{ConnId, SessionId};
use crate::quota::Quotas;

/// Whether the session's connection controls its own window.
pub(crate) fn applies(clients: &mut Clients, id: SessionId) -> bool {
    let conn = clients.session(id).and_then(|session| session.conn());
    conn.and_then(|conn| clients.conn(conn)).is_some_and(|conn| conn.controls_flow())
}

/// Returns what an earlier connection left in flight to the log, if the new one starts with a closed window.
pub(crate) fn start_closed(clients: &mut Clients, id: SessionId) {
    if clients.session(id).is_some_and(|session| session.window().is_closed()) {
        let head = clients.head.clone();
        if let Some(session) = clients.live_session(id) {
            session.close_window(0, &head);
        }
    }
}

/// Handles a connector's AUTH packet.
pub(crate) fn handle_auth(
    cx: &mut Context,
    quotas: &Quotas,
    conn: ConnId,
    id: SessionId,
    auth: &Auth<'_>,
) -> Result<(), Violation> {
    if let Some(request) = PreviewRequest::decode(auth) {
        previews::read(cx, conn, id, request);
        return Ok(());
    }
    let update = WindowUpdate::decode(auth).ok_or(protocol_error("invalid window update", ""))?;
    let head = cx.clients.head.clone();
    let Some(session) = cx.clients.live_session(id) else { return Ok(()) };
    match update {
        WindowUpdate::Close { last_kept } => {
            session.close_window(last_kept, &head);
            cx.clients.write(conn, |conn| update.encode(conn.out_mut().tail()));
        }
        WindowUpdate::Open(size) => {
            session.open_window(size);
            if session.feed().is_reading() {
                // A second read would replace this one, so delivery resumes when it has ended.
                session.set_reloading(true);
            } else {
                pages::resume_flow(cx, quotas, id);
            }
        }
    }
    Ok(())
}
