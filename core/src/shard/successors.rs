//! Holds a CONNECT if the session's previous connection still has QoS 0 publishes to process, which may be waiting for an
//! authorization service or a rate limit. A takeover would discard them, and the client does not send them again.
//!
//! The wait ends when that connection closes, not when its buffer is empty, because its socket may hold more publishes and a
//! DISCONNECT.

use crate::codec::Reason;
use crate::conn::Conn;
use crate::conn::handshake::Admission;
use crate::context::Context;
use crate::ids::ConnId;
use crate::pending::timer::Timer;
use crate::shard::Shard;
use crate::shard::close::for_each_qos0;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;

/// Clients commonly give up on a CONNACK after five seconds or more.
const MAX_WAIT_MS: u64 = 2_000;

#[derive(Debug)]
struct Successor {
    conn: ConnId,
    admission: Box<Admission>,
}

crate::field::fields! { Successor { conn, admission } }

impl PartialEq for Successor {
    fn eq(&self, other: &Successor) -> bool {
        self.conn == other.conn
    }
}

/// The waiting CONNECTs, by the index of the online connection that each waits for.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Successors {
    waiting: BTreeMap<u32, Successor>,
}

crate::field::fields! { Successors { waiting } }

impl Successors {
    /// Continues the CONNECT that waits for a closing connection.
    pub fn release(&mut self, cx: &mut Context, predecessor: ConnId) {
        if let Some(Successor { conn, admission }) = self.waiting.remove(&predecessor.idx) {
            cx.readmit.push((conn, admission));
        }
    }
}

fn has_waiting_qos0(conn: &Conn) -> bool {
    let mut has_any = false;
    for_each_qos0(conn.unprocessed(), conn.max_packet_in(), conn.version(), |_| has_any = true);
    has_any
}

/// Returns true if the CONNECT has to wait for `predecessor`. Only the latest CONNECT waits.
pub(super) fn must_wait(shard: &mut Shard, conn: ConnId, admission: &Admission, predecessor: ConnId) -> bool {
    let cx = &mut shard.cx;
    if !cx.options.awaits_predecessors()
        || !cx.clients.conn(predecessor).is_some_and(|former| former.is_online() && has_waiting_qos0(former))
    {
        return false;
    }
    let successor = Successor { conn, admission: Box::new(admission.clone()) };
    match shard.successors.waiting.insert(predecessor.idx, successor) {
        Some(displaced) => shard.refuse_admission(displaced.conn, Reason::SERVER_BUSY),
        None => cx.set_timer(cx.clients.now.mono.after_millis(MAX_WAIT_MS), Timer::Predecessor(predecessor)),
    }
    true
}

/// Closes `predecessor` if a CONNECT still waits for it.
pub(super) fn timed_out(shard: &mut Shard, predecessor: ConnId) {
    // Its index may belong to another connection by now.
    if !shard.cx.clients.is_online(predecessor) {
        return;
    }
    let Some(conn) = shard.successors.waiting.get(&predecessor.idx).map(|successor| successor.conn) else {
        return;
    };
    if shard.is_still_connecting(conn) {
        shard.disconnect_predecessor(predecessor);
    } else {
        shard.successors.waiting.remove(&predecessor.idx);
    }
}
