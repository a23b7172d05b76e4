//! Learns which messages a server without JetStream has taken. It answers a `PING` after everything before it, and reports
//! each publish that the user may not send. The client library exposes neither, so the guard does this on its behalf.

use super::guard::lost;
use crate::Failure;
use crate::pacer::Pacer;
use mast_base::sync::lock;
use std::collections::{BTreeSet, VecDeque};
use std::sync::Mutex;
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::oneshot;

/// The guard replaces a publish to this subject with a `PING`. No record can have it, because it is reserved.
pub(super) const SUBJECT: &str = "_MAST_PING";
const DENIED: &[u8] = b"-ERR 'Permissions Violation for Publish to ";
/// More than the messages that can be unconfirmed.
const MAX_DENIED: usize = 16_384;

/// The subjects that the server has refused since the previous `PONG`.
#[derive(Debug, Default)]
pub(super) struct Denied(BTreeSet<u32>);

impl Denied {
    pub fn contains(&self, subject: &str) -> bool {
        self.0.contains(&crc32fast::hash(subject.as_bytes()))
    }
}

#[derive(Default)]
struct State {
    /// One for each publish to [`SUBJECT`] that the guard has not seen yet.
    announced: VecDeque<oneshot::Sender<Denied>>,
    /// One for each unanswered `PING`; `None` if it is the client's own.
    pings: VecDeque<Option<oneshot::Sender<Denied>>>,
    denied: Denied,
}

#[derive(Default)]
pub(super) struct Pings(Mutex<State>);

/// A publish to [`SUBJECT`] that is about to be sent. Dropping it withdraws it, or later barriers would get the wrong answers.
pub(super) struct Announcement<'a> {
    pings: &'a Pings,
    answer: Option<oneshot::Receiver<Denied>>,
}

impl Announcement<'_> {
    /// Returns its answer.
    pub fn published(mut self) -> oneshot::Receiver<Denied> {
        self.answer.take().expect("only this takes it")
    }
}

impl Drop for Announcement<'_> {
    fn drop(&mut self) {
        if self.answer.is_some() {
            lock(&self.pings.0).announced.pop_back();
        }
    }
}

impl Pings {
    /// Announces the next publish to [`SUBJECT`]. There may be only one announcement at a time.
    pub fn announce(&self) -> Announcement<'_> {
        let (sender, receiver) = oneshot::channel();
        lock(&self.0).announced.push_back(sender);
        Announcement { pings: self, answer: Some(receiver) }
    }

    /// Handles a line from the server. Returns true if the client must not see it.
    pub fn intercept(&self, line: &[u8], collects_denials: bool) -> bool {
        let state = &mut *lock(&self.0);
        if line.starts_with(b"PONG") {
            let Some(Some(answer)) = state.pings.pop_front() else { return false };
            drop(answer.send(std::mem::take(&mut state.denied)));
            return true;
        }
        let quoted =
            line.strip_prefix(DENIED).filter(|_| collects_denials && state.denied.0.len() < MAX_DENIED);
        let subject = quoted.and_then(|quoted| {
            serde_json::Deserializer::from_slice(quoted).into_iter::<String>().next()?.ok()
        });
        subject.map(|subject| state.denied.0.insert(crc32fast::hash(subject.as_bytes()))).is_some()
    }

    /// Copies the client's output to the server.
    pub async fn relay(
        &self,
        mut client: impl AsyncBufRead + Unpin,
        server: impl AsyncWrite + Unpin,
    ) -> Result<!, Failure> {
        let (mut server, mut pacer) =
            (tokio::io::BufWriter::with_capacity(16 << 10, server), Pacer::default());
        // The current line, and the bytes of a payload that have yet to be copied or skipped.
        let (mut line, mut payload, mut is_skipped) = (Vec::new(), 0, false);
        loop {
            server.flush().await.map_err(lost)?;
            let mut input =
                client.fill_buf().await.ok().filter(|bytes| !bytes.is_empty()).ok_or_else(|| lost(()))?;
            let count = input.len();
            while !input.is_empty() {
                let body = input.split_off(..payload.min(input.len())).unwrap_or_default();
                payload -= body.len();
                server.write_all(if is_skipped { &[] } else { body }).await.map_err(lost)?;
                std::io::BufRead::read_until(&mut input, b'\n', &mut line).map_err(lost)?;
                if line.ends_with(b"\n") {
                    (payload, is_skipped) = (payload_bytes(&line), self.note_request(&line));
                    server.write_all(if is_skipped { b"PING\r\n" } else { &line }).await.map_err(lost)?;
                    line.clear();
                }
            }
            client.consume(count);
            pacer.spend(count).await;
        }
    }

    /// Returns true if the line is to be replaced with a `PING`.
    fn note_request(&self, line: &[u8]) -> bool {
        let is_barrier = line.strip_prefix(b"PUB ").is_some_and(|rest| rest.starts_with(SUBJECT.as_bytes()));
        if is_barrier || line.starts_with(b"PING") {
            let state = &mut *lock(&self.0);
            let answer = if is_barrier { state.announced.pop_front() } else { None };
            state.pings.push_back(answer);
        }
        is_barrier
    }
}

/// The bytes that follow a line of the client, including their line end.
fn payload_bytes(line: &[u8]) -> usize {
    let size = || {
        std::str::from_utf8(line.trim_ascii_end().rsplit(|byte| *byte == b' ').next()?)
            .ok()?
            .parse::<usize>()
            .ok()
    };
    if line.starts_with(b"PUB ") || line.starts_with(b"HPUB ") {
        size().map_or(0, |size| size + 2)
    } else {
        0
    }
}
