//! A connector's session with this broker, shared between the socket's task and the target's.

use super::status::{State, Status};
use crate::clock::Clock;
use crate::config::connector::Connector;
use bytes::{Buf, Bytes, BytesMut};
use mast_core::connector::{Session, SessionError, SessionOptions};
use mast_core::time::Mono;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::sync::{Notify, watch};

const READ_BYTES: usize = 64 << 10;

/// Why a link ended.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LinkError {
    #[error("{0}")]
    Session(SessionError),
    #[error("the connector's session ended: {0}")]
    Io(#[from] std::io::Error),
}

pub(crate) struct Link {
    session: Mutex<Session>,
    /// Signalled when the socket to the broker has made progress.
    changed: watch::Sender<()>,
    /// Wakes the socket's task, because the session may have new output.
    updated: Notify,
    status: Arc<Status>,
    clock: Clock,
    /// `tenant/name`, for log lines.
    name: String,
    state_topic: Option<String>,
}

impl Link {
    pub fn new(options: SessionOptions, connector: &Connector, status: Arc<Status>, clock: Clock) -> Link {
        Link {
            session: Mutex::new(Session::new(options, clock.mono())),
            changed: watch::Sender::new(()),
            updated: Notify::new(),
            status,
            clock,
            name: format!("{}/{}", connector.tenant, connector.name),
            state_topic: connector.keys.state_topic.clone(),
        }
    }

    pub(super) fn now(&self) -> Mono {
        self.clock.mono()
    }

    fn with<T>(&self, read: impl FnOnce(&mut Session) -> T) -> T {
        read(&mut self.session.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Changes the session and wakes the socket's task.
    pub fn update<T>(&self, change: impl FnOnce(&mut Session) -> T) -> T {
        let result = self.with(change);
        self.updated.notify_one();
        result
    }

    pub(super) fn changes(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }

    /// Calls `step` whenever the session has changed, until it returns a value.
    pub async fn wait<T>(&self, mut step: impl FnMut(&mut Session) -> Option<T>) -> T {
        let mut changes = self.changes();
        loop {
            if let Some(value) = self.update(&mut step) {
                return value;
            }
            // The sender lives as long as `self`.
            changes.changed().await.unwrap_or_default();
        }
    }

    /// Moves bytes between the session and the broker's socket until the connection ends.
    pub async fn pump(&self, mut stream: UnixStream) -> LinkError {
        let (mut reader, mut writer) = stream.split();
        let (mut input, mut output) = (BytesMut::new(), Bytes::new());
        let mut tick = tokio::time::interval(Duration::from_secs(1));
        loop {
            let wants_input = self.with(|session| {
                if output.is_empty() {
                    output = session.take_output(self.now()).into();
                }
                self.report(session);
                session.wants_input()
            });
            // Deliveries share the buffer, so it is replaced only when it is nearly used up.
            if input.capacity() - input.len() < READ_BYTES / 16 {
                input.reserve(READ_BYTES);
            }
            let step = tokio::select! {
                read = reader.read_buf(&mut input), if wants_input => match read {
                    Ok(0) => Err(LinkError::Io(std::io::ErrorKind::UnexpectedEof.into())),
                    Ok(_) => self.with(|session| session.receive(self.now(), &mut input)).map_err(LinkError::Session),
                    Err(error) => Err(error.into()),
                },
                written = writer.write(&output), if !output.is_empty() => match written {
                    Ok(count) => {
                        output.advance(count);
                        Ok(())
                    }
                    Err(error) => Err(self.reason_for(error, &mut reader, input.split()).await),
                },
                () = self.updated.notified() => continue,
                _ = tick.tick() => Ok(()),
            };
            if let Err(error) = step {
                return error;
            }
            self.changed.send_replace(());
        }
    }

    /// Finds the cause of a failed write. The broker may have closed the connection after a DISCONNECT that is still
    /// unread.
    async fn reason_for(
        &self,
        error: std::io::Error,
        reader: &mut (impl AsyncReadExt + Unpin),
        mut input: BytesMut,
    ) -> LinkError {
        while reader.read_buf(&mut input).await.is_ok_and(|count| count > 0) {}
        self.with(|session| session.receive(self.now(), &mut input))
            .map_or_else(LinkError::Session, |()| error.into())
    }

    /// Copies the session's counters and latest warning to the connector's status.
    fn report(&self, session: &mut Session) {
        let ((counts, warning), now) = (session.take_counts(), self.clock.now());
        let mut status = self.status.lock();
        status.counts.delivered += counts.delivered;
        status.counts.received += counts.received;
        status.counts.dead_lettered += counts.dead_lettered;
        status.counts.dropped += counts.dropped;
        status.oldest =
            session.oldest().map(|at| now.wall.0.saturating_sub(now.mono.micros_since(at) / 1000));
        if let Some(warning) = warning {
            status.last_error = Some((shortened(warning), now.wall.0));
        }
    }

    /// The number of messages that the connector has finished in either direction.
    pub(super) fn finished_count(&self) -> u64 {
        self.with(|session| self.report(session));
        let counts = self.status.lock().counts;
        counts.delivered + counts.received + counts.dead_lettered + counts.dropped
    }

    pub(super) fn is_connected(&self) -> bool {
        self.status.lock().state == State::Connected
    }

    pub(super) fn set_state(&self, state: State) {
        let before = std::mem::replace(&mut self.status.lock().state, state);
        let connected = state == State::Connected;
        if before != State::Standby && (before == State::Connected) == connected {
            return;
        }
        if connected {
            tracing::info!(connector = self.name, "connector connected");
        }
        if let Some(topic) = &self.state_topic {
            self.update(|session| session.publish_state(topic, connected));
        }
    }

    /// Records a failed attempt. An outage is logged once.
    pub(super) fn fail(&self, error: String) {
        let error = shortened(error);
        if self.status.lock().state != State::Retrying {
            tracing::warn!(
                connector = self.name,
                error,
                "connector failed; keeping its backlog and retrying"
            );
        }
        self.status.lock().last_error = Some((error, self.clock.now().wall.0));
        self.set_state(State::Retrying);
    }
}

/// Truncates an error message, which can quote topics and text from remote systems.
fn shortened(mut text: String) -> String {
    text.truncate(text.floor_char_boundary(500));
    text
}
