//! Connection timeouts. One lazy timer per connection checks keep alive, stalled sockets and credential
//! expiry.

use crate::codec::Reason;
use crate::conn::Phase;
use crate::context::Context;
use crate::ids::ConnId;
use crate::pending::timer::Timer;
use crate::sys::Cut;
use crate::time::Now;

/// Delay before rechecking an overdue connection that is not being read, in µs.
const AGAIN_MICROS: u64 = 500_000;
/// Maximum interval between checks, which applies even without keep alive, in µs.
const LOOK_MICROS: u64 = 30_000_000;

pub(super) fn arm_idle(cx: &mut Context, id: ConnId) {
    let Now { mono: now, wall } = cx.plane.now;
    let stall = cx.plane.settings.stall_ms * 1000;
    let partial = cx.plane.settings.packet_timeout_ms * 1000;
    let Some(conn) = cx.plane.conn(id) else { return };
    let mut due = now.after_micros(LOOK_MICROS.min(stall.max(1000)).min(partial.max(1000)));
    if conn.keep_alive_micros > 0 {
        due = due.min(conn.last_seen.after_micros(conn.keep_alive_micros));
    }
    if let Some(left) = conn.expires.map(|at| at.millis_since(wall)) {
        // The wall clock can change, so expiry is rechecked periodically instead of having its own timer.
        due = due.min(now.after_millis(left));
    }
    if due <= now {
        // Overdue only because the broker is not reading it. Wait before the next check to avoid a busy loop.
        due = now.after_micros(AGAIN_MICROS);
    }
    cx.at(due, Timer::Idle(id));
}

/// Checks a connection's timeouts. Returns the reason if it must be disconnected.
pub(crate) fn idle_due(cx: &mut Context, id: ConnId) -> Option<Reason> {
    let Now { mono: now, wall } = cx.plane.now;
    let stall = cx.plane.settings.stall_ms * 1000;
    let partial = cx.plane.settings.packet_timeout_ms * 1000;
    let deadline = cx.plane.settings.gate_deadline_ms * 1000;
    let overdue = cx.plane.conn(id).filter(|conn| now.micros_since(conn.last_seen) > deadline);
    if overdue.is_some_and(|conn| conn.pipeline.abandon_subscriptions()) {
        cx.unhold(id);
    }
    let conn = cx.plane.conn(id)?;
    if conn.phase == Phase::Closing {
        return None;
    }
    if conn.expires.is_some_and(|at| at <= wall) {
        cx.plane.counters.cuts[Cut::Expired as usize] += 1;
        return Some(Reason::NOT_AUTHORIZED);
    }
    let silent = now.micros_since(conn.last_seen);
    // Silence means nothing while the broker is not reading the socket.
    let unread = conn.paused || conn.unread || conn.ended;
    if conn.keep_alive_micros > 0 && silent >= conn.keep_alive_micros && !unread {
        // [MQTT-3.1.2-22]
        cx.plane.counters.cuts[Cut::KeepAlive as usize] += 1;
        return Some(Reason::KEEP_ALIVE_TIMEOUT);
    }
    if !conn.hold.is_empty() && !unread {
        // Measured from when the packet was first seen incomplete, because the silence before that was
        // allowed.
        let since = conn.partial_since.filter(|since| conn.last_seen <= *since);
        if since.is_some_and(|since| now.micros_since(since) >= partial) {
            cx.plane.counters.cuts[Cut::PacketTimeout as usize] += 1;
            return Some(Reason::KEEP_ALIVE_TIMEOUT);
        }
        conn.partial_since = since.or(Some(now));
    } else {
        conn.partial_since = None;
    }
    conn.out.shrink_if_idle();
    if conn.out.is_empty() {
        conn.stalled_since = None;
    } else if conn.stalled_since.is_none() {
        conn.stalled_since = Some(now);
    }
    let stalled = conn.stalled_since.is_some_and(|since| now.micros_since(since) >= stall);
    let (session, deaf) = (conn.session, conn.is_deaf());
    // A persistent session loses nothing by waiting, so its stalled socket is left to keep alive. The
    // exception is a socket that is no longer read, where keep alive would never fire.
    let persistent = cx.plane.session(session).is_some_and(|s| s.persistent);
    if stalled && (!persistent || deaf) {
        cx.plane.counters.cuts[Cut::Stall as usize] += 1;
        return Some(Reason::QUOTA_EXCEEDED);
    }
    arm_idle(cx, id);
    None
}
