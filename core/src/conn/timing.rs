//! Keep alive, stalled sockets and expired credentials: one lazy timer per connection that looks at all three.

use crate::codec::Reason;
use crate::conn::Phase;
use crate::ids::ConnId;
use crate::shard::context::Context;
use crate::shard::timers::Timer;
use crate::sys::Cut;
use crate::time::Now;

/// Pause before a connection that is overdue, and excused, is looked at again, µs.
const AGAIN_MICROS: u64 = 500_000;
/// How often a connection without keep alive is looked at, µs.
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
        // The wall clock may be set meanwhile: hence the look at it here, at intervals, and no timer of its own.
        due = due.min(now.after_millis(left));
    }
    if due <= now {
        // Overdue, but its silence is ours (we don't read it): looked at again, not at once.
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
    // While we don't read it ourselves, its silence says nothing.
    let unread = conn.paused || conn.unread || conn.ended;
    if conn.keep_alive_micros > 0 && silent >= conn.keep_alive_micros && !unread {
        // [MQTT-3.1.2-22]
        cx.plane.counters.cuts[Cut::KeepAlive as usize] += 1;
        return Some(Reason::KEEP_ALIVE_TIMEOUT);
    }
    if !conn.hold.is_empty() && !unread {
        // Counted from when it was first seen incomplete: the silence before it was allowed.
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
    // A persistent session's socket is not cut before keep alive says so: it loses nothing by waiting. One that is not
    // read keeps alive for ever.
    let persistent = cx.plane.session(session).is_some_and(|s| s.persistent);
    if stalled && (!persistent || deaf) {
        cx.plane.counters.cuts[Cut::Stall as usize] += 1;
        return Some(Reason::QUOTA_EXCEEDED);
    }
    arm_idle(cx, id);
    None
}
