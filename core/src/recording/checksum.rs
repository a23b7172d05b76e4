//! A checksum of a shard's output. A replay must have the same checksum as the recorded run after each step.
//! It covers the lengths of payloads but not their content, which a recording may omit.

use crate::admin_request::AdminResponse;
use crate::conn::handshake::CredentialCheck;
use crate::conn::outbuf::OutBuf;
use crate::effect::Effect;
use crate::field::{Field, Sink};
use crate::ids::ConnId;
use crate::recording::types::put_value;
use crate::redaction::parser::{Part, Stream, Streams};
use crate::shard::Shard;
use crate::shard::input::{Input, Outbox, Step};
use crate::store::port::Write;
use alloc::format;

/// The running output checksum of one shard.
#[derive(Debug, Default)]
pub(crate) struct OutputChecksum {
    sum: Sum,
    sent: Streams,
    scratch: Sink,
}

impl OutputChecksum {
    /// Starts the checksum for a running shard. Its pending output was produced earlier and is not compared.
    pub fn of(shard: &Shard) -> OutputChecksum {
        let mut sent = Streams::default();
        for conn in shard.cx.clients.conns.iter().flatten() {
            sent.open(conn.id(), Stream::behind(conn.out().len(), conn.version()));
        }
        OutputChecksum { sent, ..OutputChecksum::default() }
    }

    /// Tracks opened and closed connections. Call it before the shard handles the input.
    pub fn observe_input(&mut self, input: &Input<'_>) {
        match input {
            Input::Admit { conn, admission } => {
                self.sent.open(*conn, Stream::new(admission.version, false));
            }
            Input::Closed { conn } => self.sent.close(*conn),
            _ => {}
        }
    }

    /// Adds the output of one poll and returns the short checksum; `None` if there was no output.
    pub fn polled(&mut self, out: &Outbox, step: Step) -> Option<u16> {
        let wake = match step {
            Step::More => 1,
            Step::Idle { wake } => wake.map_or(2, |at| at.0 << 2 | 3),
        };
        self.sum.add(wake << 1 | u64::from(out.drained));
        if out.dirty.is_empty() && out.effects.is_empty() {
            return None;
        }
        for conn in &out.dirty {
            self.sum.add(u64::from(conn.generation) << 32 | u64::from(conn.idx));
        }
        for effect in &out.effects {
            self.scratch.bytes.clear();
            put_effect(effect, &mut self.scratch);
            self.sum.bytes(&self.scratch.bytes);
        }
        Some(self.sum.short())
    }

    /// Adds the `n` bytes that the driver wrote to a connection and returns the short checksum.
    pub fn wrote(&mut self, conn: ConnId, out: Option<&OutBuf>, mut n: usize) -> u16 {
        let (sum, stream) = (&mut self.sum, self.sent.of(conn));
        if let (Some(out), Some(stream)) = (out, stream) {
            out.for_chunks(usize::MAX, |chunk| {
                let chunk = &chunk[..n.min(chunk.len())];
                n -= chunk.len();
                stream.walk(chunk, |part, bytes| {
                    if part == Part::Plain {
                        sum.bytes(bytes);
                    }
                });
            });
        }
        sum.short()
    }

    pub fn sum(&self) -> u64 {
        self.sum.0
    }
}

/// A non-cryptographic hash that is the same on all machines. Not safe against chosen input.
#[derive(Debug, Default)]
struct Sum(u64);

impl Sum {
    fn add(&mut self, word: u64) {
        let mixed = (self.0 ^ word).wrapping_mul(0xF135_7AEA_2E62_A9C5);
        self.0 = mixed ^ mixed >> 32;
    }

    fn bytes(&mut self, bytes: &[u8]) {
        let (words, rest) = bytes.as_chunks::<8>();
        words.iter().for_each(|word| self.add(u64::from_le_bytes(*word)));
        let mut last = [0; 8];
        last[..rest.len()].copy_from_slice(rest);
        self.add(u64::from_le_bytes(last));
        self.add(bytes.len() as u64);
    }

    /// The top 16 bits, which are mixed best.
    fn short(&self) -> u16 {
        (self.0 >> 48) as u16
    }
}

fn put_effect(effect: &Effect, out: &mut Sink) {
    match effect {
        Effect::Close { conn, flush } => {
            out.u8(0);
            conn.put(out);
            flush.put(out);
        }
        Effect::Pause { conn } => {
            out.u8(1);
            conn.put(out);
        }
        Effect::Resume { conn } => {
            out.u8(2);
            conn.put(out);
        }
        Effect::Peer { to, msg } => {
            out.u8(3);
            to.put(out);
            msg.put(out);
        }
        Effect::Broadcast(broadcast_message) => {
            out.u8(4);
            broadcast_message.put(out);
        }
        Effect::Sequenced { to, shard, sequenced } => {
            out.u8(5);
            to.put(out);
            shard.put(out);
            sequenced.put(out);
        }
        Effect::Commit { op, writes, class } => {
            out.u8(6);
            op.put(out);
            class.put(out);
            writes.iter().for_each(|write| put_write(write, out));
        }
        Effect::Read { op, read } => {
            out.u8(7);
            op.put(out);
            read.put(out);
        }
        Effect::Auth { op, conn, credential_check } => {
            out.u8(8);
            op.put(out);
            conn.put(out);
            if let CredentialCheck::Step { client_id, method, data } = credential_check {
                client_id.put(out);
                method.put(out);
                out.secret(data.as_deref().unwrap_or_default());
            }
        }
        Effect::Floor { tenant, floor } => {
            out.u8(9);
            tenant.put(out);
            floor.put(out);
        }
        Effect::AdminResponse { token, response } => {
            out.u8(10);
            token.put(out);
            put_response(response, out);
        }
        Effect::Authorize { op, conn, request } => {
            out.u8(11);
            op.put(out);
            conn.put(out);
            request.put(out);
        }
        Effect::CheckOwner(check) => {
            out.u8(12);
            check.put(out);
        }
        // Log events are rare and contain no message content.
        Effect::Log(event) => out.raw(format!("{event:?}").as_bytes()),
    }
}

fn put_write(write: &Write, out: &mut Sink) {
    match write {
        Write::Append(append) => {
            out.u8(0);
            append.put(out);
        }
        Write::Put { key, value, expect } => {
            out.u8(1);
            key.put(out);
            put_value(key, value, out);
            expect.put(out);
        }
        Write::Delete { key, expect } => {
            out.u8(2);
            key.put(out);
            expect.put(out);
        }
        Write::Check { key, expect } => {
            out.u8(3);
            key.put(out);
            expect.put(out);
        }
    }
}

fn put_response(response: &AdminResponse, out: &mut Sink) {
    match response {
        AdminResponse::Retained { messages, next } => {
            messages.put(out);
            next.put(out);
        }
        // Payloads are not recorded.
        AdminResponse::Inspected(crate::admin_request::inspect::Inspected::Queue(messages)) => {
            out.number(messages.len() as u64)
        }
        AdminResponse::Inspected(crate::admin_request::inspect::Inspected::History(page)) => {
            out.number(page.messages.len() as u64)
        }
        // Permissions include the indexes of their rule lists.
        AdminResponse::Inspected(crate::admin_request::inspect::Inspected::Narrowed(sessions, next)) => {
            out.number(sessions.len() as u64);
            next.put(out);
        }
        // Snapshots omit the connection meters.
        AdminResponse::Inspected(crate::admin_request::inspect::Inspected::Meters(_, next)) => next.put(out),
        // Only the totals: the details include a hash map, whose order depends on the machine.
        AdminResponse::Drops(drops) => {
            drops.iter().flat_map(|d| d.totals().0).flatten().for_each(|n| out.number(n))
        }
        other => out.raw(format!("{other:?}").as_bytes()),
    }
}

#[cfg(test)]
mod tests {
    use super::Sum;
    use alloc::collections::BTreeSet;

    #[test]
    fn the_checksum_detects_a_changed_bit_or_length() {
        let mut seen = BTreeSet::new();
        let mut all = alloc::vec![alloc::vec![0; 20]];
        all.extend((0..160).map(|bit| {
            let mut bytes = alloc::vec![0u8; 20];
            bytes[bit / 8] ^= 1 << (bit % 8);
            bytes
        }));
        all.extend((0..20).map(|n| alloc::vec![0; n]));
        for bytes in all {
            let mut sum = Sum::default();
            sum.bytes(&bytes);
            assert!(seen.insert(sum.0), "{bytes:?}");
        }
    }
}
