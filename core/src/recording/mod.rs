//! Records all inputs of a shard, either from its creation or from a snapshot taken later. A shard is
//! deterministic, so [`Player`] can replay the recording. A checksum of the outputs shows whether the replay
//! matches the original run.
//!
//! Recordings never contain secrets: passwords, the user name field of a CONNECT, authentication data or
//! stored admin records. Message payloads are included only on request; otherwise each is replaced by filler
//! of the same length.

mod checksum;
mod format;
mod listing;
mod player;
mod state;
mod steps;
mod types;

pub use crate::field::Payloads;
pub use listing::Listing;
pub use player::{Difference, Played, Player, Present, Seen};
pub use steps::input_name;

use crate::config::{ShardConfig, ShardIdentity};
use crate::conn::outbuf::OutBuf;
use crate::field::{Field, Sink, Source, variants};
use crate::ids::ConnId;
use crate::recording::checksum::OutputChecksum;
use crate::recording::steps::{kind, kind_of, put_input, put_kind};
use crate::redaction::parser::{Stream, Streams};
use crate::shard::Shard;
use crate::shard::input::{Input, Outbox, Step};
use crate::time::Now;
use alloc::boxed::Box;
use alloc::vec::Vec;
use core::ops::Deref;

/// The recording format. It changes whenever the encoding of a step changes, except for a new variant with a
/// new number. A build replays only its own format; a [`Listing`] shows the inputs of the earlier one.
pub const FORMAT: u32 = 2;

/// Why a recording ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// The shard finished draining.
    Drained,
    /// The recording reached its size limit.
    Full,
    /// The writer could not keep up.
    Slow,
    /// Another recording continues from here.
    Next,
    /// The recording was stopped on request.
    Stopped,
}

variants! { End { 0 Drained, 1 Full, 2 Slow, 3 Next, 4 Stopped } }

/// Why a snapshot of a shard failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotWritten {
    /// Effects are pending. The shard can be serialized only after a [`Recorded::poll`] has taken them.
    Busy,
    /// The snapshot could not be decoded, which is a bug.
    Unreadable,
}

/// Encodes a shard's inputs and output checksums.
#[derive(Debug)]
pub struct Recorder {
    out: Sink,
    last: Now,
    steps: u64,
    received: Streams,
    checksum: OutputChecksum,
    /// The clocks, step count and checksum at the last call of `take`.
    taken: (Now, u64, u64),
}

impl Recorder {
    /// Starts a recording of a new shard.
    fn new(identity: &ShardIdentity, config: &ShardConfig, now: Now, payloads: Payloads) -> Recorder {
        let mut recorder = Recorder::begin(kind::START, now, payloads);
        identity.put(&mut recorder.out);
        config.put(&mut recorder.out);
        recorder
    }

    /// Starts a recording with a snapshot of a running shard.
    fn from_snapshot(shard: &Shard, now: Now, payloads: Payloads) -> Recorder {
        let mut recorder = Recorder::begin(kind::SNAPSHOT, now, payloads);
        recorder.out.moment(shard);
        recorder.checksum = OutputChecksum::of(shard);
        // Input from closing connections is ignored, so they need no stream.
        for conn in shard.cx.clients.conns.iter().flatten().filter(|conn| !conn.is_closing()) {
            let mut stream = Stream::new(conn.version(), payloads.has(Some(conn.tenant())));
            stream.walk(conn.unprocessed(), |_, _| {});
            recorder.received.open(conn.id(), stream);
        }
        recorder
    }

    fn begin(kind: u8, now: Now, payloads: Payloads) -> Recorder {
        let mut recorder = Recorder {
            out: Sink::new(payloads),
            last: Now::default(),
            steps: 0,
            received: Streams::default(),
            checksum: OutputChecksum::default(),
            taken: Default::default(),
        };
        put_kind(kind, now, &mut recorder.last, &mut recorder.out);
        recorder
    }

    /// Number of bytes that have not been taken yet.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.out.bytes.len()
    }

    /// Takes the bytes recorded since the last call. They contain only complete steps.
    pub fn take(&mut self) -> Vec<u8> {
        self.taken = (self.last, self.steps, self.checksum.sum());
        core::mem::take(&mut self.out.bytes)
    }

    /// Returns the final bytes. With `cut`, pending bytes are discarded and the end marker follows the last
    /// ones taken.
    fn end(mut self, why: End, cut: bool) -> Vec<u8> {
        let mut sum = self.checksum.sum();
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
        self.checksum.observe_input(input);
    }

    fn polled(&mut self, out: &Outbox, step: Step) {
        if let Some(sum) = self.checksum.polled(out, step) {
            self.out.u8(kind::CHECKSUM);
            self.out.bytes.extend_from_slice(&sum.to_le_bytes());
        }
    }

    fn wrote(&mut self, now: Now, conn: ConnId, out: Option<&OutBuf>, n: usize) {
        self.step(kind::WROTE, now);
        conn.put(&mut self.out);
        n.put(&mut self.out);
        let sum = self.checksum.wrote(conn, out, n);
        self.out.bytes.extend_from_slice(&sum.to_le_bytes());
    }
}

/// A shard that can be recorded. Every change to it goes through this wrapper, so the recorder misses none.
#[derive(Debug)]
pub struct Recorded {
    shard: Shard,
    recorder: Option<Box<Recorder>>,
}

impl Recorded {
    /// Creates a shard, and records it from the start if `payloads` is set.
    #[must_use]
    pub fn new(
        identity: ShardIdentity,
        config: ShardConfig,
        now: Now,
        payloads: Option<Payloads>,
    ) -> Recorded {
        let recorder = payloads.map(|payloads| Box::new(Recorder::new(&identity, &config, now, payloads)));
        Recorded { shard: Shard::new(identity, config, now), recorder }
    }

    /// See [`Shard::handle`].
    #[inline]
    pub fn handle(&mut self, now: Now, input: Input<'_>) {
        if let Some(recorder) = &mut self.recorder {
            recorder.input(now, &input);
        }
        self.shard.handle(now, input);
    }

    /// Handles [`Input::Restore`] for each of the records.
    pub fn restore_all(&mut self, now: Now, records: &[crate::store::port::Restored]) {
        for record in records {
            if let Some(recorder) = &mut self.recorder {
                recorder.input(now, &Input::Restore(record.clone()));
            }
            self.shard.restore_borrowed(now, record);
        }
    }

    /// See [`Shard::poll`]. `out` must be empty.
    #[inline]
    pub fn poll(&mut self, now: Now, out: &mut Outbox) -> Step {
        let Some(recorder) = &mut self.recorder else { return self.shard.poll(now, out) };
        // Record the step first, so that the recording includes a poll that never returns.
        recorder.step(kind::POLL, now);
        let step = self.shard.poll(now, out);
        recorder.polled(out, step);
        step
    }

    /// See [`Shard::poll_effects`]. `out` must be empty.
    pub fn poll_effects(&mut self, now: Now, out: &mut Outbox) -> Step {
        let Some(recorder) = &mut self.recorder else { return self.shard.poll_effects(now, out) };
        recorder.step(kind::POLL_EFFECTS, now);
        let step = self.shard.poll_effects(now, out);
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

    /// See [`Shard::output`].
    #[inline]
    pub fn output(&mut self, conn: ConnId) -> Option<&OutBuf> {
        self.shard.output(conn).map(|out| &*out)
    }

    /// See [`Shard::pop_expensive_tenant`].
    pub fn pop_expensive_tenant(&mut self) -> Option<(crate::ids::TenantId, usize)> {
        self.shard.pop_expensive_tenant()
    }

    /// See [`Shard::activity`].
    pub fn activity(&mut self) -> &mut crate::activity::Recorder {
        self.shard.activity()
    }

    /// See [`Shard::take_log_needs`].
    pub fn take_log_needs(&mut self) -> Option<crate::store::needs::LogNeeds> {
        self.shard.take_log_needs()
    }

    /// See [`Shard::has_published`].
    pub fn has_published(&mut self, conn: ConnId) -> bool {
        self.shard.has_published(conn)
    }

    /// See [`Shard::publisher_of`].
    pub fn publisher_of(
        &mut self,
        conn: ConnId,
    ) -> Option<(crate::ids::TenantId, Option<crate::ids::SessionUid>)> {
        self.shard.publisher_of(conn)
    }

    /// Starts a recording with a snapshot of the shard. A recording in progress ends with [`End::Next`] and
    /// its final bytes are returned; no step is lost between the two. The shard is unchanged, but is blocked
    /// for a time proportional to the size of its state.
    ///
    /// # Errors
    /// Effects have not been polled; nothing was changed.
    pub fn begin_recording(&mut self, now: Now, payloads: Payloads) -> Result<Option<Vec<u8>>, NotWritten> {
        if !self.shard.cx.effects.is_empty() {
            return Err(NotWritten::Busy);
        }
        let last = self.end_recording(End::Next);
        self.recorder = Some(Box::new(Recorder::from_snapshot(&self.shard, now, payloads)));
        Ok(last)
    }

    /// Replaces the shard with a copy decoded from a full snapshot. Any observable difference means that
    /// snapshots omit some state, so tests call this at arbitrary points.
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

    /// Ends the recording, if there is one, and returns its final bytes.
    pub fn end_recording(&mut self, why: End) -> Option<Vec<u8>> {
        self.recorder.take().map(|recorder| recorder.end(why, false))
    }

    /// Like `end_recording`, but discards the bytes that have not been taken yet.
    pub fn cut_recording(&mut self, why: End) -> Option<Vec<u8>> {
        self.recorder.take().map(|recorder| recorder.end(why, true))
    }
}

/// Read-only access. Every mutation has its own method, so that it is recorded.
impl Deref for Recorded {
    type Target = Shard;
    fn deref(&self) -> &Shard {
        &self.shard
    }
}
