//! Replays a recording.

use crate::codec::Version;
use crate::config::{ShardConfig, ShardIdentity};
use crate::conn::outbuf::OutBuf;
use crate::effect::Effect;
use crate::field::{Field, Source};
use crate::ids::ConnId;
use crate::recording::End;
use crate::recording::checksum::OutputChecksum;
use crate::recording::steps::{kind, take_conn, take_input, take_kind};
use crate::shard::Shard;
use crate::shard::input::{Input, Outbox};
use crate::time::{Mono, Now};
use alloc::vec::Vec;

/// An event that can be observed during a replay.
#[derive(Clone, Copy, Debug)]
pub enum Seen<'a> {
    /// The shard received an input.
    Input(&'a Input<'a>),
    /// The shard emitted an effect.
    Effect(&'a Effect),
    /// The driver wrote the first `n` bytes of a connection's output.
    Wrote {
        /// The connection that was written to.
        conn: ConnId,
        /// Its pending output before the write.
        out: &'a OutBuf,
        /// Number of bytes written.
        n: usize,
    },
    /// The shard received an input with this [name](super::input_name), in a format that this build only skips.
    Skipped(&'static str),
}

/// The result of [`Player::step`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Played {
    /// One step was replayed.
    Step,
    /// The next step is after the time limit.
    Later,
    /// The recording's end marker was reached.
    End(End),
}

/// The first point at which a replay differs from its recording.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Difference {
    /// The step's number, starting at 1.
    pub step: u64,
    /// The step's time.
    pub at: Now,
}

/// A connection that was open when a recording began.
#[derive(Clone, Copy, Debug)]
pub struct Present<'a> {
    /// The connection's handle.
    pub conn: ConnId,
    /// Its client ID; empty if it has no session yet.
    pub client: &'a str,
    /// Its protocol version.
    pub version: Version,
    /// Its unprocessed input, which starts at a packet boundary.
    pub received: &'a [u8],
    /// Number of pending output bytes. Their content is unknown, and a packet starts after them.
    pub waiting: usize,
}

/// A shard that is driven by a recording.
#[derive(Debug)]
pub struct Player {
    shard: Shard,
    begin: Now,
    now: Now,
    /// The base for the next step's clock deltas.
    last: Now,
    until: Mono,
    steps: u64,
    /// Number of steps in the earlier recordings that this one continues.
    before: u64,
    out: Outbox,
    block: Vec<u8>,
    checksum: OutputChecksum,
    /// The checksum that must come next in the recording if the replay matches.
    expected_sum: Option<u16>,
    difference: Option<Difference>,
}

impl Player {
    /// Builds the shard from the start of a recording, which holds either its configuration or a snapshot.
    /// `None` if that is malformed.
    pub fn new(rest: &mut &[u8]) -> Option<Player> {
        let (mut from, mut now) = (Source::new(rest), Now::default());
        let shard = match take_kind(&mut now, &mut from)? {
            kind::START => Shard::new(ShardIdentity::take(&mut from)?, ShardConfig::take(&mut from)?, now),
            kind::SNAPSHOT => from.moment()?,
            _ => return None,
        };
        *rest = from.rest;
        Some(Player {
            checksum: OutputChecksum::of(&shard),
            shard,
            begin: now,
            now,
            last: now,
            until: Mono::NEVER,
            steps: 0,
            before: 0,
            out: Outbox::default(),
            block: Vec::new(),
            expected_sum: None,
            difference: None,
        })
    }

    /// Whether a recording starts with a snapshot, which only the build that recorded it can read.
    #[must_use]
    pub fn begins_later(recording: &[u8]) -> bool {
        take_kind(&mut Now::default(), &mut Source::new(recording)) == Some(kind::SNAPSHOT)
    }

    /// The shard's current connections.
    pub fn present(&self) -> impl Iterator<Item = Present<'_>> {
        let clients = &self.shard.cx.clients;
        clients.conns.iter().flatten().map(|conn| {
            let session = clients.sessions.connected(conn.session());
            let client = session.map_or("", |session| session.client_id());
            let (version, received, waiting) = (conn.version(), conn.unprocessed(), conn.out().len());
            Present { conn: conn.id(), client, version, received, waiting }
        })
    }

    /// Sets the time after which no step is replayed.
    pub const fn set_until(&mut self, until: Mono) {
        self.until = until;
    }

    /// Replays the next step; `None` if it is malformed. A recording that ends with [`End::Next`] may be
    /// followed by the next one of the same shard.
    pub fn step(&mut self, rest: &mut &[u8], see: &mut dyn FnMut(Now, Seen<'_>)) -> Option<Played> {
        let (mut from, mut now) = (Source::new(rest), self.last);
        let kind = take_kind(&mut now, &mut from)?;
        if now.mono > self.until {
            return Some(Played::Later);
        }
        if kind == kind::CHECKSUM {
            let recorded_sum = take_sum(&mut from)?;
            let expected_sum = self.expected_sum.take();
            self.compare(expected_sum == Some(recorded_sum));
            *rest = from.rest;
            return Some(Played::Step);
        }
        // It is a difference if the last poll produced output but the recording has no checksum for it.
        let none_expected = self.expected_sum.take().is_none();
        self.compare(none_expected);
        (self.now, self.last) = (now, now);
        if kind == kind::SNAPSHOT {
            self.shard = from.moment()?;
            self.checksum = OutputChecksum::of(&self.shard);
            self.before = self.steps;
            *rest = from.rest;
            return Some(Played::Step);
        }
        self.steps += 1;
        let mut played = Played::Step;
        match kind {
            kind::POLL | kind::POLL_EFFECTS => {
                let poll = if kind == kind::POLL { Shard::poll } else { Shard::poll_effects };
                let step = poll(&mut self.shard, now, &mut self.out);
                self.out.effects.iter().for_each(|effect| see(now, Seen::Effect(effect)));
                self.expected_sum = self.checksum.polled(&self.out, step);
                self.out.effects.clear();
                self.out.dirty.clear();
            }
            kind::WROTE => {
                let (conn, n) = (take_conn(&mut from)?, Field::take(&mut from)?);
                let recorded_sum = take_sum(&mut from)?;
                let out = self.shard.output(conn).map(|out| &*out);
                let sum = self.checksum.wrote(conn, out, n);
                if let Some(out) = out {
                    see(now, Seen::Wrote { conn, out, n });
                }
                self.shard.wrote(now, conn, n);
                self.compare(sum == recorded_sum);
            }
            kind::END => {
                let (why, steps) = <(End, u64)>::take(&mut from)?;
                let sum = u64::take(&mut from)?;
                self.compare((steps, sum) == (self.steps - self.before, self.checksum.sum()));
                self.last = Now::default();
                played = Played::End(why);
            }
            _ => {
                let mut block = core::mem::take(&mut self.block);
                let input = take_input(kind, &mut from, &mut block)?;
                see(now, Seen::Input(&input));
                self.checksum.observe_input(&input);
                self.shard.handle(now, input);
                self.block = block;
            }
        }
        *rest = from.rest;
        Some(played)
    }

    fn compare(&mut self, is_same: bool) {
        if !is_same && self.difference.is_none() {
            self.difference = Some(Difference { step: self.steps, at: self.now });
        }
    }

    /// The shard in its current state.
    #[must_use]
    pub const fn shard(&self) -> &Shard {
        &self.shard
    }

    /// The time at which the recording starts.
    #[must_use]
    pub const fn begin(&self) -> Now {
        self.begin
    }

    /// The time of the last step.
    #[must_use]
    pub const fn now(&self) -> Now {
        self.now
    }

    /// Number of steps replayed so far.
    #[must_use]
    pub const fn steps(&self) -> u64 {
        self.steps
    }

    /// The first difference so far.
    #[must_use]
    pub const fn difference(&self) -> Option<Difference> {
        self.difference
    }
}

pub(super) fn take_sum(from: &mut Source<'_>) -> Option<u16> {
    from.take(2).and_then(|raw| raw.try_into().ok()).map(u16::from_le_bytes)
}
