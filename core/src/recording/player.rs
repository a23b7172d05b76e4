//! Repeating a recorded life.

use super::End;
use super::steps::{kind, take_conn, take_input, take_kind};
use super::witness::Witness;
use crate::codec::Version;
use crate::conn::outbuf::OutBuf;
use crate::field::{Field, Source};
use crate::ids::ConnId;
use crate::shard::input::{Effect, Input, Outbox};
use crate::shard::{Shard, ShardConfig};
use crate::time::{Mono, Now};
use alloc::vec::Vec;

/// What can be watched while a recording is played.
#[derive(Clone, Copy, Debug)]
pub enum Seen<'a> {
    /// Something goes into the shard.
    Input(&'a Input<'a>),
    /// The shard wants something done.
    Effect(&'a Effect),
    /// The driver took the first bytes of a connection's output.
    Wrote {
        /// Whose.
        conn: ConnId,
        /// What there is.
        out: &'a OutBuf,
        /// How much of it was taken.
        n: usize,
    },
    /// The driver reads a connection no further for now, or again.
    Unread {
        /// Which.
        conn: ConnId,
        /// It does not read it.
        unread: bool,
    },
}

/// How far it came.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Played {
    /// A step was repeated.
    Step,
    /// The next step is later than was asked for.
    Later,
    /// The recording ends in order.
    End(End),
}

/// Where the repeated life first differs from the recorded one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Difference {
    /// Number of the step, from 1.
    pub step: u64,
    /// Its time.
    pub at: Now,
}

/// A connection that was there when a recording began.
#[derive(Clone, Copy, Debug)]
pub struct Present<'a> {
    /// Which.
    pub conn: ConnId,
    /// Its client id; empty where its CONNECT is not through yet.
    pub client: &'a str,
    /// Version of its protocol.
    pub version: Version,
    /// Bytes of the client that are not handled yet, from the beginning of a packet on.
    pub received: &'a [u8],
    /// So many bytes wait for its socket: nothing but their number is known, and a packet begins behind them.
    pub waiting: usize,
}

/// A shard that lives again.
#[derive(Debug)]
pub struct Player {
    shard: Shard,
    begin: Now,
    now: Now,
    /// What the next step's clocks are differences to.
    last: Now,
    until: Mono,
    steps: u64,
    /// Steps of earlier recordings, which this one follows.
    before: u64,
    out: Outbox,
    block: Vec<u8>,
    witness: Witness,
    /// What the recording has to say next, if it is the same life.
    owed: Option<u16>,
    difference: Option<Difference>,
}

impl Player {
    /// Makes the shard from the beginning of a recording: of what it was made of, or, where the recording begins later, as
    /// it was then. `None` if it makes no sense.
    pub fn new(rest: &mut &[u8]) -> Option<Player> {
        let (mut from, mut now) = (Source::new(rest), Now::default());
        let shard = match take_kind(&mut now, &mut from)? {
            kind::START => Shard::new(ShardConfig::take(&mut from)?, now),
            kind::MOMENT => from.moment()?,
            _ => return None,
        };
        *rest = from.rest;
        Some(Player {
            witness: Witness::of(&shard),
            shard,
            begin: now,
            now,
            last: now,
            until: Mono::NEVER,
            steps: 0,
            before: 0,
            out: Outbox::default(),
            block: Vec::new(),
            owed: None,
            difference: None,
        })
    }

    /// Whether a recording begins with a shard that has lived before. Only the build that recorded it can read that.
    #[must_use]
    pub fn begins_later(recording: &[u8]) -> bool {
        take_kind(&mut Now::default(), &mut Source::new(recording)) == Some(kind::MOMENT)
    }

    /// The connections that there are.
    pub fn present(&self) -> impl Iterator<Item = Present<'_>> {
        let plane = &self.shard.cx.plane;
        plane.conns.iter().flatten().map(|conn| {
            let session = plane.sessions.get(conn.session.idx, conn.session.generation);
            let client = session.map_or("", |session| &session.client_id);
            let (version, received, waiting) = (conn.version, &conn.hold[..], conn.out.len());
            Present { conn: conn.id, client, version, received, waiting }
        })
    }

    /// Plays no step that is later than this.
    pub const fn set_until(&mut self, until: Mono) {
        self.until = until;
    }

    /// Plays the next step; `None` if it makes no sense. Behind the end of a recording the next one of the same shard may
    /// stand, if it goes on from there ([`End::Next`]).
    pub fn step(&mut self, rest: &mut &[u8], see: &mut dyn FnMut(Now, Seen<'_>)) -> Option<Played> {
        let (mut from, mut now) = (Source::new(rest), self.last);
        let kind = take_kind(&mut now, &mut from)?;
        if now.mono > self.until {
            return Some(Played::Later);
        }
        if kind == kind::SAID {
            let said = take_sum(&mut from)?;
            let owed = self.owed.take();
            self.compare(owed == Some(said));
            *rest = from.rest;
            return Some(Played::Step);
        }
        // The last poll gave something, and nothing was recorded of it.
        let is_silent = self.owed.take().is_none();
        self.compare(is_silent);
        (self.now, self.last) = (now, now);
        if kind == kind::MOMENT {
            self.shard = from.moment()?;
            self.witness = Witness::of(&self.shard);
            self.before = self.steps;
            *rest = from.rest;
            return Some(Played::Step);
        }
        self.steps += 1;
        let mut played = Played::Step;
        match kind {
            kind::POLL => {
                let step = self.shard.poll(now, &mut self.out);
                self.out.effects.iter().for_each(|effect| see(now, Seen::Effect(effect)));
                self.owed = self.witness.polled(&self.out, step);
                self.out.effects.clear();
                self.out.dirty.clear();
            }
            kind::WROTE => {
                let (conn, n) = (take_conn(&mut from)?, Field::take(&mut from)?);
                let said = take_sum(&mut from)?;
                let out = self.shard.output(conn).map(|out| &*out);
                let sum = self.witness.wrote(conn, out, n);
                if let Some(out) = out {
                    see(now, Seen::Wrote { conn, out, n });
                }
                self.shard.wrote(now, conn, n);
                self.compare(sum == said);
            }
            kind::UNREAD => {
                let (conn, unread) = (take_conn(&mut from)?, Field::take(&mut from)?);
                see(now, Seen::Unread { conn, unread });
                self.shard.set_unread(now, conn, unread);
            }
            kind::END => {
                let (why, steps) = <(End, u64)>::take(&mut from)?;
                let sum = u64::take(&mut from)?;
                self.compare((steps, sum) == (self.steps - self.before, self.witness.sum()));
                self.last = Now::default();
                played = Played::End(why);
            }
            _ => {
                let mut block = core::mem::take(&mut self.block);
                let input = take_input(kind, &mut from, &mut block)?;
                see(now, Seen::Input(&input));
                self.witness.told(&input);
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

    /// The shard as it is.
    #[must_use]
    pub const fn shard(&self) -> &Shard {
        &self.shard
    }

    /// When the recording begins.
    #[must_use]
    pub const fn begin(&self) -> Now {
        self.begin
    }

    /// The time of the last step.
    #[must_use]
    pub const fn now(&self) -> Now {
        self.now
    }

    /// Steps so far.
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

fn take_sum(from: &mut Source<'_>) -> Option<u16> {
    from.take(2).and_then(|raw| raw.try_into().ok()).map(u16::from_le_bytes)
}
