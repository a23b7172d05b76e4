//! Recording a shard: all that goes into it, as bytes, from its first moment on or from any later one, with which the shard
//! is written down as it is. Since a shard does the same for the same inputs, [`Player`] repeats its life from them, and a sum
//! over what came out tells whether it is the same life.
//!
//! Secrets are in no recording: passwords, user names as they stand in a CONNECT, authentication data, what administration
//! keeps in the store. Payloads of messages are in one that is to have them; in others an equally long text stands for each.

mod player;
mod state;
mod steps;
pub(crate) mod stream;
mod types;
mod witness;

pub use crate::field::Payloads;
pub use player::{Difference, Played, Player, Present, Seen};

use crate::conn::Phase;
use crate::conn::outbuf::OutBuf;
use crate::field::{Field, Sink, Source, variants};
use crate::ids::ConnId;
use crate::recording::steps::{kind, kind_of, put_input, put_kind};
use crate::recording::stream::{Stream, Streams};
use crate::recording::witness::Witness;
use crate::shard::input::{Input, Outbox, Step};
use crate::shard::{Shard, ShardConfig};
use crate::time::Now;
use alloc::boxed::Box;
use alloc::vec::Vec;
use core::ops::Deref;

/// The format of recordings. It changes with each change of what steps are made of, except for a new kind of something
/// under a new number; a version reads its own format alone.
pub const FORMAT: u32 = 1;

/// Why a recording ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// The shard has said goodbye to all clients.
    Drained,
    /// It has the size that it may have.
    Full,
    /// It could not be written as fast as it grew.
    Slow,
    /// Another recording goes on from here.
    Next,
    /// Whoever wanted it has enough.
    Stopped,
}

variants! { End { 0 Drained, 1 Full, 2 Slow, 3 Next, 4 Stopped } }

/// Why a shard was not written down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotWritten {
    /// Effects wait for a [`Recorded::poll`]: only after it is everything in the shard.
    Busy,
    /// What was written does not read as a shard: a bug.
    Unreadable,
}

/// Writes a shard's life down.
#[derive(Debug)]
pub struct Recorder {
    out: Sink,
    last: Now,
    steps: u64,
    received: Streams,
    witness: Witness,
    /// The clocks, the steps and the sum when bytes were last taken.
    taken: (Now, u64, u64),
}

impl Recorder {
    /// For a shard that is made of `config` at `now`.
    fn new(config: &ShardConfig, now: Now, payloads: Payloads) -> Recorder {
        let mut recorder = Recorder::begin(kind::START, now, payloads);
        config.put(&mut recorder.out);
        recorder
    }

    /// For a shard as it is at `now`.
    fn amid(shard: &Shard, now: Now, payloads: Payloads) -> Recorder {
        let mut recorder = Recorder::begin(kind::MOMENT, now, payloads);
        recorder.out.moment(shard);
        recorder.witness = Witness::of(shard);
        // Of others nothing is read any more.
        for conn in shard.cx.plane.conns.iter().flatten().filter(|conn| conn.phase != Phase::Closing) {
            let mut stream = Stream::new(conn.version, payloads.has(Some(conn.mount.tenant())));
            stream.walk(&conn.hold, |_, _| {});
            recorder.received.open(conn.id, stream);
        }
        recorder
    }

    fn begin(kind: u8, now: Now, payloads: Payloads) -> Recorder {
        let mut recorder = Recorder {
            out: Sink::new(payloads),
            last: Now::default(),
            steps: 0,
            received: Streams::default(),
            witness: Witness::default(),
            taken: Default::default(),
        };
        put_kind(kind, now, &mut recorder.last, &mut recorder.out);
        recorder
    }

    /// Bytes that wait to be taken.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.out.bytes.len()
    }

    /// The bytes since the last call: whole steps.
    pub fn take(&mut self) -> Vec<u8> {
        self.taken = (self.last, self.steps, self.witness.sum());
        core::mem::take(&mut self.out.bytes)
    }

    /// The last bytes. `cut`: what waits is dropped, and these follow what was taken last.
    fn end(mut self, why: End, cut: bool) -> Vec<u8> {
        let mut sum = self.witness.sum();
        if cut {
            self.out.bytes.clear();
            (self.last, self.steps, sum) = self.taken;
        }
        self.step(kind::END, self.last);
        why.put(&mut self.out);
        self.steps.put(&mut self.out);
        sum.put(&mut self.out);
        self.out.bytes
    }

    fn step(&mut self, kind: u8, now: Now) {
        self.steps += 1;
        put_kind(kind, now, &mut self.last, &mut self.out);
    }

    fn input(&mut self, now: Now, input: &Input<'_>) {
        self.step(kind_of(input), now);
        if let Input::Admit { conn, admission } = input {
            let payloads = self.out.payloads.has(Some(admission.identity.tenant));
            self.received.open(*conn, Stream::new(admission.version, payloads));
        }
        let stream = match input {
            Input::Admit { conn, .. } | Input::Received { conn, .. } => self.received.of(*conn),
            _ => None,
        };
        put_input(input, stream, &mut self.out);
        if let Input::Closed { conn } = input {
            self.received.close(*conn);
        }
        self.witness.told(input);
    }

    fn polled(&mut self, out: &Outbox, step: Step) {
        if let Some(sum) = self.witness.polled(out, step) {
            self.out.u8(kind::SAID);
            self.out.bytes.extend_from_slice(&sum.to_le_bytes());
        }
    }

    fn wrote(&mut self, now: Now, conn: ConnId, out: Option<&OutBuf>, n: usize) {
        self.step(kind::WROTE, now);
        conn.put(&mut self.out);
        n.put(&mut self.out);
        let sum = self.witness.wrote(conn, out, n);
        self.out.bytes.extend_from_slice(&sum.to_le_bytes());
    }

    fn unread(&mut self, now: Now, conn: ConnId, unread: bool) {
        self.step(kind::UNREAD, now);
        conn.put(&mut self.out);
        unread.put(&mut self.out);
    }
}

/// A shard whose life may be recorded. Whoever drives it can change it in no way that a recorder does not see.
#[derive(Debug)]
pub struct Recorded {
    shard: Shard,
    recorder: Option<Box<Recorder>>,
}

impl Recorded {
    /// A new shard; recorded from now on if `payloads` says whose are wanted.
    #[must_use]
    pub fn new(config: ShardConfig, now: Now, payloads: Option<Payloads>) -> Recorded {
        let recorder = payloads.map(|payloads| Box::new(Recorder::new(&config, now, payloads)));
        Recorded { shard: Shard::new(config, now), recorder }
    }

    /// See [`Shard::handle`].
    #[inline]
    pub fn handle(&mut self, now: Now, input: Input<'_>) {
        if let Some(recorder) = &mut self.recorder {
            recorder.input(now, &input);
        }
        self.shard.handle(now, input);
    }

    /// See [`Shard::poll`]. `out` is to be empty.
    #[inline]
    pub fn poll(&mut self, now: Now, out: &mut Outbox) -> Step {
        let Some(recorder) = &mut self.recorder else { return self.shard.poll(now, out) };
        // Before it, so that a recording tells of a poll that did not come back.
        recorder.step(kind::POLL, now);
        let step = self.shard.poll(now, out);
        recorder.polled(out, step);
        step
    }

    /// See [`Shard::wrote`].
    #[inline]
    pub fn wrote(&mut self, now: Now, conn: ConnId, n: usize) {
        if let Some(recorder) = &mut self.recorder {
            recorder.wrote(now, conn, self.shard.output(conn).map(|out| &*out), n);
        }
        self.shard.wrote(now, conn, n);
    }

    /// See [`Shard::set_unread`].
    pub fn set_unread(&mut self, now: Now, conn: ConnId, unread: bool) {
        if let Some(recorder) = &mut self.recorder {
            recorder.unread(now, conn, unread);
        }
        self.shard.set_unread(now, conn, unread);
    }

    /// See [`Shard::output`].
    #[inline]
    pub fn output(&mut self, conn: ConnId) -> Option<&OutBuf> {
        self.shard.output(conn).map(|out| &*out)
    }

    /// See [`Shard::has_published`].
    pub fn has_published(&mut self, conn: ConnId) -> bool {
        self.shard.has_published(conn)
    }

    /// Begins a recording with the shard as it is. One that is under way ends in order ([`End::Next`]), with no step lost
    /// between the two; its last bytes are returned. The shard is not changed, and it stands still for as long as it takes to
    /// write it down: in proportion to what it holds.
    ///
    /// # Errors
    /// Effects have not been polled; nothing was changed.
    pub fn begin_recording(&mut self, now: Now, payloads: Payloads) -> Result<Option<Vec<u8>>, NotWritten> {
        if !self.shard.cx.effects.is_empty() {
            return Err(NotWritten::Busy);
        }
        let last = self.end_recording(End::Next);
        self.recorder = Some(Box::new(Recorder::amid(&self.shard, now, payloads)));
        Ok(last)
    }

    /// Writes the shard down whole and goes on with what that reads as. From outside there must be no difference, or
    /// something is missing in recordings: tests do this at any moment.
    ///
    /// # Errors
    /// The shard is as it was.
    pub fn reread(&mut self) -> Result<(), NotWritten> {
        if !self.shard.cx.effects.is_empty() {
            return Err(NotWritten::Busy);
        }
        let mut out = Sink::whole();
        out.moment(&self.shard);
        let mut from = Source::new(&out.bytes);
        self.shard = from.moment().filter(|_| from.rest.is_empty()).ok_or(NotWritten::Unreadable)?;
        Ok(())
    }

    /// The recorder, if there is one.
    pub fn recorder(&mut self) -> Option<&mut Recorder> {
        self.recorder.as_deref_mut()
    }

    /// Ends the recording; its last bytes, if there was one.
    pub fn end_recording(&mut self, why: End) -> Option<Vec<u8>> {
        self.recorder.take().map(|recorder| recorder.end(why, false))
    }

    /// Ends the recording with what was taken last, and drops what waits; its last bytes, if there was one.
    pub fn cut_recording(&mut self, why: End) -> Option<Vec<u8>> {
        self.recorder.take().map(|recorder| recorder.end(why, true))
    }
}

/// For reading; what changes a shard has a method of its own.
impl Deref for Recorded {
    type Target = Shard;
    fn deref(&self) -> &Shard {
        &self.shard
    }
}
