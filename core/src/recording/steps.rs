//! The encoding of a shard's steps: one byte for the kind, with its top bit set if the clocks changed; then
//! the clock deltas, if so; then the fields of that kind.

use crate::conn::handshake::{Admission, AuthOutcome};
use crate::field::{BLANK, Field, Sink, Source};
use crate::ids::ConnId;
use crate::redaction::parser::Stream;
use crate::redaction::{put_stream, take_stream};
use crate::shard::input::Input;
use crate::time::{Mono, Now, Wall};
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;

/// The kinds of step. Numbers are never reused.
pub(super) mod kind {
    pub const START: u8 = 0;
    pub const POLL: u8 = 1;
    /// Follows a poll that produced output, and holds part of the output checksum.
    pub const CHECKSUM: u8 = 2;
    pub const WROTE: u8 = 3;
    pub const UNREAD: u8 = 4;
    pub const END: u8 = 5;
    /// Like [`START`], but with a snapshot of a running shard.
    pub const SNAPSHOT: u8 = 6;
    /// A poll that left the pending work for later.
    pub const POLL_EFFECTS: u8 = 7;
    pub const LISTED_USER: u8 = 12;
    pub const OWNER_CHECKED: u8 = 13;
    pub const RESTRICT: u8 = 15;
    pub const ADMIT: u8 = 16;
    pub const RECEIVED: u8 = 17;
    pub const ENDED: u8 = 18;
    pub const CLOSED: u8 = 19;
    pub const PEER: u8 = 20;
    pub const COMMITTED: u8 = 21;
    pub const COMMIT_DONE: u8 = 22;
    pub const READ_DONE: u8 = 23;
    pub const AUTH_DONE: u8 = 24;
    pub const RESTORE: u8 = 25;
    pub const BROADCAST: u8 = 26;
    pub const SEQUENCED: u8 = 27;
    pub const TICK: u8 = 28;
    pub const RECONFIGURE: u8 = 29;
    pub const ADMIN_REQUEST: u8 = 30;
    pub const SHED_LOAD: u8 = 31;
    pub const MOVE: u8 = 32;
    pub const DRAIN: u8 = 33;
    pub const NOTICES: u8 = 35;
    pub const DECIDED: u8 = 36;
    pub const TIMELINE: u8 = 37;
    /// Flag: clock deltas follow.
    pub const TIMED: u8 = 0x80;
}

pub(super) fn put_kind(kind: u8, now: Now, last: &mut Now, out: &mut Sink) {
    if now == *last {
        out.u8(kind);
        return;
    }
    out.u8(kind | kind::TIMED);
    out.difference(now.mono.0, last.mono.0);
    out.difference(now.wall.0, last.wall.0);
    *last = now;
}

pub(super) fn take_kind(last: &mut Now, from: &mut Source<'_>) -> Option<u8> {
    let kind = from.u8()?;
    if kind & kind::TIMED != 0 {
        last.mono = Mono(from.difference(last.mono.0)?);
        last.wall = Wall(from.difference(last.wall.0)?);
    }
    Some(kind & !kind::TIMED)
}

pub(super) const fn kind_of(input: &Input<'_>) -> u8 {
    match input {
        Input::Admit { .. } => kind::ADMIT,
        Input::Received { .. } => kind::RECEIVED,
        Input::Ended { .. } => kind::ENDED,
        Input::Closed { .. } => kind::CLOSED,
        Input::Peer { .. } => kind::PEER,
        Input::Committed(_) => kind::COMMITTED,
        Input::CommitDone { .. } => kind::COMMIT_DONE,
        Input::ReadDone { .. } => kind::READ_DONE,
        Input::AuthDone { .. } => kind::AUTH_DONE,
        Input::Restore(_) => kind::RESTORE,
        Input::Broadcast { .. } => kind::BROADCAST,
        Input::Sequenced { .. } => kind::SEQUENCED,
        Input::Tick => kind::TICK,
        Input::Reconfigure(_) => kind::RECONFIGURE,
        Input::ListedUser(_) => kind::LISTED_USER,
        Input::Unread { .. } => kind::UNREAD,
        Input::Notices(_) => kind::NOTICES,
        Input::Decided { .. } => kind::DECIDED,
        Input::OwnerChecked { .. } => kind::OWNER_CHECKED,
        Input::Timeline(_) => kind::TIMELINE,
        Input::Restrict(_) => kind::RESTRICT,
        Input::AdminRequest { .. } => kind::ADMIN_REQUEST,
        Input::ShedLoad => kind::SHED_LOAD,
        Input::Move(_) => kind::MOVE,
        Input::Drain { .. } => kind::DRAIN,
    }
}

/// What a recording's summary calls the inputs of this kind.
#[must_use]
pub const fn input_name(input: &Input<'_>) -> &'static str {
    name_of(kind_of(input))
}

pub(super) const fn name_of(kind: u8) -> &'static str {
    match kind {
        kind::ADMIT => "connections",
        kind::RECEIVED => "received",
        kind::UNREAD => "pauses",
        kind::ENDED => "ended",
        kind::CLOSED => "closed",
        kind::PEER => "from shards",
        kind::COMMITTED => "committed",
        kind::NOTICES => "store notices",
        kind::COMMIT_DONE => "commits",
        kind::READ_DONE => "reads",
        kind::AUTH_DONE => "authentications",
        kind::DECIDED => "authorizations",
        kind::LISTED_USER | kind::OWNER_CHECKED => "user lookups",
        kind::RESTORE => "restored",
        kind::BROADCAST | kind::SEQUENCED => "from nodes",
        kind::TICK => "ticks",
        kind::TIMELINE => "timelines",
        kind::RECONFIGURE => "configurations",
        kind::RESTRICT => "restrictions",
        kind::ADMIN_REQUEST => "admin requests",
        kind::SHED_LOAD => "short of memory",
        kind::MOVE => "moves",
        kind::DRAIN => "drains",
        _ => "other",
    }
}

/// Encodes an input's fields. `stream` is the parser for its connection.
pub(super) fn put_input(input: &Input<'_>, stream: Option<&mut Stream>, out: &mut Sink) {
    match input {
        Input::Admit { conn, admission } => {
            conn.put(out);
            put_admission(admission, stream, out);
        }
        Input::Received { conn, bytes } => {
            conn.put(out);
            put_stream(bytes, stream, out);
        }
        Input::Ended { conn } | Input::Closed { conn } | Input::ListedUser(conn) => conn.put(out),
        Input::Peer { from, msg } => {
            from.put(out);
            msg.put(out);
        }
        Input::Committed(batch) => batch.put(out),
        Input::CommitDone { op, result } => {
            op.put(out);
            result.put(out);
        }
        Input::ReadDone { op, result } => {
            op.put(out);
            result.put(out);
        }
        Input::AuthDone { op, response } => {
            op.put(out);
            response.put(out);
        }
        Input::Restore(record) => record.put(out),
        Input::Broadcast { from, broadcast_message } => {
            from.put(out);
            broadcast_message.put(out);
        }
        Input::Sequenced { from, shard, sequenced } => {
            from.put(out);
            shard.put(out);
            sequenced.put(out);
        }
        Input::Tick | Input::ShedLoad => {}
        Input::Reconfigure(config) => config.put(out),
        Input::Unread { conn, unread } => (*conn, *unread).put(out),
        Input::Notices(notices) => notices.put(out),
        Input::Decided { op, decision } => (*op, *decision).put(out),
        Input::OwnerChecked { conn, status } => (*conn, *status).put(out),
        Input::Timeline(timeline) => timeline.put(out),
        Input::Restrict(restrictions) => restrictions.put(out),
        Input::AdminRequest { token, request } => {
            token.put(out);
            request.put(out);
        }
        Input::Move(order) => order.put(out),
        Input::Drain { reason } => reason.put(out),
    }
}

/// Reads an input of this kind; received bytes are put into `block`.
pub(super) fn take_input<'b>(kind: u8, from: &mut Source<'_>, block: &'b mut Vec<u8>) -> Option<Input<'b>> {
    Some(match kind {
        kind::ADMIT => {
            Input::Admit { conn: take_conn(from)?, admission: Box::new(take_admission(from, block)?) }
        }
        kind::RECEIVED => {
            let conn = take_conn(from)?;
            take_stream(from, block)?;
            Input::Received { conn, bytes: block }
        }
        kind::ENDED => Input::Ended { conn: take_conn(from)? },
        kind::CLOSED => Input::Closed { conn: take_conn(from)? },
        kind::PEER => Input::Peer { from: Field::take(from)?, msg: Field::take(from)? },
        kind::COMMITTED => Input::Committed(Field::take(from)?),
        kind::COMMIT_DONE => Input::CommitDone { op: Field::take(from)?, result: Field::take(from)? },
        kind::READ_DONE => Input::ReadDone { op: Field::take(from)?, result: Field::take(from)? },
        kind::AUTH_DONE => Input::AuthDone { op: Field::take(from)?, response: Field::take(from)? },
        kind::RESTORE => Input::Restore(Field::take(from)?),
        kind::BROADCAST => {
            Input::Broadcast { from: Field::take(from)?, broadcast_message: Field::take(from)? }
        }
        kind::SEQUENCED => {
            let (node, shard) = Field::take(from)?;
            Input::Sequenced { from: node, shard, sequenced: Field::take(from)? }
        }
        kind::TICK => Input::Tick,
        kind::RECONFIGURE => Input::Reconfigure(Field::take(from)?),
        kind::LISTED_USER => Input::ListedUser(take_conn(from)?),
        kind::UNREAD => Input::Unread { conn: take_conn(from)?, unread: Field::take(from)? },
        kind::NOTICES => Input::Notices(Field::take(from)?),
        kind::DECIDED => Input::Decided { op: Field::take(from)?, decision: Field::take(from)? },
        kind::OWNER_CHECKED => Input::OwnerChecked { conn: take_conn(from)?, status: Field::take(from)? },
        kind::TIMELINE => Input::Timeline(Field::take(from)?),
        kind::RESTRICT => Input::Restrict(Field::take(from)?),
        kind::ADMIN_REQUEST => Input::AdminRequest { token: Field::take(from)?, request: Field::take(from)? },
        kind::SHED_LOAD => Input::ShedLoad,
        kind::MOVE => Input::Move(Field::take(from)?),
        kind::DRAIN => Input::Drain { reason: Field::take(from)? },
        _ => return None,
    })
}

/// Reads a connection ID. An implausibly high slot indicates corruption.
pub(super) fn take_conn(from: &mut Source<'_>) -> Option<ConnId> {
    ConnId::take(from).filter(|conn| conn.idx < 1 << 24)
}

pub(super) fn put_admission(admission: &Admission, stream: Option<&mut Stream>, out: &mut Sink) {
    let Admission { identity, client_id, assigned, version, auth_method, auth_data, connect, leftover } =
        admission;
    identity.put(out);
    client_id.put(out);
    assigned.put(out);
    version.put(out);
    auth_method.put(out);
    put_data(auth_data.as_ref(), out);
    if out.whole {
        out.raw(connect);
    } else {
        out.raw(&without_secrets(admission, connect, out.payloads.has(Some(identity.tenant))));
    }
    put_stream(leftover, stream, out);
}

pub(super) fn take_admission(from: &mut Source<'_>, block: &mut Vec<u8>) -> Option<Admission> {
    let (identity, client_id) = Field::take(from)?;
    let (assigned, version) = Field::take(from)?;
    let (auth_method, auth_data) = (Field::take(from)?, take_data(from)?);
    let connect = Bytes::copy_from_slice(from.raw()?);
    take_stream(from, block)?;
    let leftover = core::mem::take(block);
    Some(Admission { identity, client_id, assigned, version, connect, auth_method, auth_data, leftover })
}

/// The body of a CONNECT with its credentials blanked, and its will payload too unless `payloads` is set.
fn without_secrets(admission: &Admission, body: &[u8], payloads: bool) -> Vec<u8> {
    let Ok(connect) = admission.packet() else { return alloc::vec![BLANK; body.len()] };
    let will = connect.will.as_ref().filter(|_| !payloads).map(|will| will.payload);
    let secrets = [connect.username.map(str::as_bytes), connect.password, connect.props.auth_data(), will];
    let mut out = Vec::from(body);
    for secret in secrets.into_iter().flatten() {
        // Each secret is a subslice of `body`.
        let at = secret.as_ptr().addr().wrapping_sub(body.as_ptr().addr());
        if let Some(part) = out.get_mut(at..at.saturating_add(secret.len())) {
            part.fill(BLANK);
        }
    }
    out
}

fn put_data(data: Option<&Bytes>, out: &mut Sink) {
    out.u8(u8::from(data.is_some()));
    if let Some(data) = data {
        out.secret(data);
    }
}

fn take_data(from: &mut Source<'_>) -> Option<Option<Bytes>> {
    Some(if from.u8()? != 0 { Some(Bytes::from(from.payload()?)) } else { None })
}

impl Field for AuthOutcome {
    fn put(&self, out: &mut Sink) {
        match self {
            AuthOutcome::Accept { identity, data } => {
                out.u8(0);
                identity.put(out);
                put_data(data.as_ref(), out);
            }
            AuthOutcome::Continue { data } => {
                out.u8(1);
                out.secret(data);
            }
            AuthOutcome::Refuse { reason } => {
                out.u8(2);
                reason.put(out);
            }
        }
    }
    fn take(from: &mut Source<'_>) -> Option<AuthOutcome> {
        Some(match from.u8()? {
            0 => AuthOutcome::Accept { identity: Field::take(from)?, data: take_data(from)? },
            1 => AuthOutcome::Continue { data: Bytes::from(from.payload()?) },
            2 => AuthOutcome::Refuse { reason: Field::take(from)? },
            _ => return None,
        })
    }
}
