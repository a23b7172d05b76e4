//! Holds a CONNECT if the session's previous connection still has QoS 0 publishes to process, which may be waiting for an
//! authorization service or a rate limit. A takeover would discard them, and the client does not send them again.
//!
//! The wait ends when that connection closes, not when its buffer is empty, because its socket may hold more publishes and a
//! DISCONNECT.

use crate::codec::{self, PacketType, Reason};
use crate::conn::handshake::Admission;
use crate::context::Context;
use crate::ids::ConnId;
use crate::pending::timer::Timer;
use crate::shard::Shard;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;

/// Clients commonly give up on a CONNACK after five seconds or more.
const MAX_WAIT_MS: u64 = 2_000;
/// The first byte of a PUBLISH with QoS 0, without its RETAIN flag.
const QOS0_PUBLISH: u8 = (PacketType::Publish as u8) << 4;

#[derive(Debug)]
enum Successor {
    Waiting {
        conn: ConnId,
        admission: Box<Admission>,
    },
    /// This CONNECT has waited long enough. A limit may still refuse it, so the previous connection stays open.
    TimedOut(ConnId),
}

crate::field::variants! { Successor { 0 Waiting { conn, admission }, 1 TimedOut(conn) } }

impl PartialEq for Successor {
    fn eq(&self, other: &Successor) -> bool {
        match (self, other) {
            (Successor::Waiting { conn, .. }, Successor::Waiting { conn: other, .. })
            | (Successor::TimedOut(conn), Successor::TimedOut(other)) => conn == other,
            _ => false,
        }
    }
}

/// The latest CONNECT for each online connection's session, by that connection's index.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Successors {
    by_predecessor: BTreeMap<u32, Successor>,
}

crate::field::fields! { Successors { by_predecessor } }

impl Successors {
    /// Continues the CONNECT that waits for a closing connection.
    pub fn release(&mut self, cx: &mut Context, predecessor: ConnId) {
        if let Some(Successor::Waiting { conn, admission }) = self.by_predecessor.remove(&predecessor.idx) {
            cx.readmit.push((conn, admission));
        }
    }

    /// Continues the CONNECT that has waited too long for `predecessor`.
    pub fn time_out(&mut self, cx: &mut Context, predecessor: ConnId) {
        // Its index may belong to another connection by now.
        if cx.clients.is_online(predecessor)
            && let Some(Successor::Waiting { conn, admission }) = self.by_predecessor.remove(&predecessor.idx)
        {
            self.by_predecessor.insert(predecessor.idx, Successor::TimedOut(conn));
            cx.readmit.push((conn, admission));
        }
    }

    pub fn has_waiting(&self) -> bool {
        self.by_predecessor.values().any(|successor| matches!(successor, Successor::Waiting { .. }))
    }
}

fn has_waiting_qos0(cx: &mut Context, id: ConnId) -> bool {
    let Some(conn) = cx.clients.conn(id).filter(|conn| conn.is_online()) else { return false };
    let mut input = conn.unprocessed();
    let mut examined = 0;
    let found = loop {
        match codec::cut(input, conn.max_packet_in()) {
            Ok(Some(frame)) if frame.first & !1 == QOS0_PUBLISH => break true,
            Ok(Some(frame)) if frame.first >> 4 != PacketType::Disconnect as u8 => {
                input = &input[frame.total..]
            }
            Ok(_) | Err(_) => break false,
        }
        examined += 1;
    };
    cx.meter.charge(examined);
    found
}

/// Returns true if the CONNECT has to wait for `predecessor`. Only the latest CONNECT waits.
pub(super) fn must_wait(shard: &mut Shard, conn: ConnId, admission: &Admission, predecessor: ConnId) -> bool {
    let cx = &mut shard.cx;
    let successors = &mut shard.successors.by_predecessor;
    if successors.get(&predecessor.idx) == Some(&Successor::TimedOut(conn))
        || !has_waiting_qos0(cx, predecessor)
    {
        return false;
    }
    let successor = Successor::Waiting { conn, admission: Box::new(admission.clone()) };
    match successors.insert(predecessor.idx, successor) {
        Some(Successor::Waiting { conn: displaced, .. }) => {
            shard.refuse_admission(displaced, Reason::SERVER_BUSY)
        }
        Some(Successor::TimedOut(_)) | None => {
            cx.set_timer(cx.clients.now.mono.after_millis(MAX_WAIT_MS), Timer::Predecessor(predecessor));
        }
    }
    true
}
