//! Connection timeouts. One lazy timer per connection checks keep alive, stalled sockets and credential
//! expiry.

use crate::codec::Reason;
use crate::context::Context;
use crate::ids::ConnId;
use crate::pending::timer::Timer;
use crate::sys::Cut;
use crate::time::Now;

/// Delay before rechecking an overdue connection that is not being read, in µs.
const RECHECK_MICROS: u64 = 500_000;
/// Maximum interval between checks, which applies even without keep alive, in µs.
const CHECK_INTERVAL_MICROS: u64 = 30_000_000;

pub(super) fn arm_idle(cx: &mut Context, id: ConnId) {
    let Now { mono: now, wall } = cx.clients.system_now;
    let stall = cx.clients.settings.stall_ms * 1000;
    let partial = cx.clients.settings.packet_timeout_ms * 1000;
    let Some(conn) = cx.clients.live_conn(id) else { return };
    let mut due = now.after_micros(CHECK_INTERVAL_MICROS.min(stall.max(1000)).min(partial.max(1000)));
    if let Some(deadline) = conn.activity().keep_alive_deadline() {
        due = due.min(deadline);
    }
    if let Some(left) = conn.credential_expiry().map(|at| at.millis_since(wall)) {
        // The wall clock can change, so expiry is rechecked periodically instead of having its own timer.
        due = due.min(now.after_millis(left));
    }
    if due <= now {
        // Overdue only because the broker is not reading it. Wait before the next check to avoid a busy loop.
        due = now.after_micros(RECHECK_MICROS);
    }
    cx.set_timer(due, Timer::Idle(id));
}

/// Checks a connection's timeouts. Returns the reason if it must be disconnected.
pub(crate) fn idle_due(cx: &mut Context, id: ConnId) -> Option<Reason> {
    let Now { mono: now, wall } = cx.clients.system_now;
    let stall = cx.clients.settings.stall_ms * 1000;
    let partial = cx.clients.settings.packet_timeout_ms * 1000;
    let deadline = cx.clients.settings.store_deadline_ms * 1000;
    let overdue = cx.clients.conn(id).filter(|conn| conn.activity().silence_micros(now) > deadline);
    if overdue.is_some_and(|conn| conn.pipeline_mut().abandon_subscriptions()) {
        cx.resume_input(id);
    }
    let conn = cx.clients.conn(id)?;
    if conn.is_closing() {
        return None;
    }
    if conn.credential_expiry().is_some_and(|at| at <= wall) {
        cx.clients.counters.cuts[Cut::Expired as usize] += 1;
        return Some(Reason::NOT_AUTHORIZED);
    }
    if let Some(cause) = conn.check_input(now, partial) {
        cx.clients.counters.cuts[cause as usize] += 1;
        return Some(Reason::KEEP_ALIVE_TIMEOUT);
    }
    let stalled = conn.check_output(now, stall);
    let session = conn.session();
    let ignores_responses = conn.ignores_responses();
    // A persistent session loses nothing by waiting, so its stalled socket is left to keep alive. The
    // exception is a socket that is no longer read, where keep alive would never fire.
    let persistent = cx.clients.session(session).is_some_and(|s| s.is_persistent());
    if stalled && (!persistent || ignores_responses) {
        cx.clients.counters.cuts[Cut::Stall as usize] += 1;
        return Some(Reason::QUOTA_EXCEEDED);
    }
    arm_idle(cx, id);
    None
}
