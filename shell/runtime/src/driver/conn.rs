//! One connection's task: a hand-written poll function that reads the available bytes, feeds them to the shard, and waits
//! for writability when the socket is full.

use crate::driver::flush::wake;
use crate::driver::layers::Layers;
use crate::driver::rounds::Ticket;
use crate::driver::{Driver, EARLY_FLUSH_BYTES, READ_BUFFER_BYTES};
use mast_core::codec::Reason;
use mast_core::ids::{ConnId, TenantId};
use mast_core::shard::MAX_INHERITED_BYTES;
use mast_core::shard::input::Input;
use mast_mailbox::{Arrival, Permit};
use mast_net::auth::login_basis::LoginBasis;
use mast_net::listen::revocation::TrackedCertificate;
use mast_net::listen::socket::{ReadOutcome, Registered};
use mast_net::listen::transport::Flow;
use mast_obs::output_quota::BufferSize;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

/// Reads from one connection before the others get their turn.
const READS_PER_TURN: usize = 16;
/// Dirty connections that are checked for large output after one read.
const FLUSH_CHECKS_PER_READ: usize = 16;
/// Parked connections that are woken per timer tick. Waking all at once would cause a burst of reads.
const UNPARKS_PER_TICK: usize = 512;
/// How long a closing connection may take to send its last bytes.
const LINGER_MICROS: u64 = 2_000_000;

/// Seconds for which a reset connection may stay unread before the rest of its input is discarded.
const RESET_GRACE_SECS: u8 = 5;

/// The stage of closing a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Closing {
    /// Not closing.
    No,
    /// Output is still to be written.
    Flushing,
    /// The FIN is sent. Waiting for the peer's FIN prevents a reset, which would discard data that the peer has not read
    /// yet.
    Lingering,
    /// The connection ends at its next poll.
    Now,
}

/// The I/O side of a connection.
pub(super) struct ConnIo {
    pub socket: Registered,
    pub layers: Option<Box<Layers>>,
    pub waker: Option<Waker>,
    /// The socket is full, and the task waits for writability.
    pub blocked: bool,
    pub output_size: BufferSize,
    pub paused: bool,
    /// The peer has closed its sending direction.
    pub ended: bool,
    /// A write failed. Output is discarded, but input that arrived earlier is still processed.
    pub write_failed: bool,
    /// Seconds without progress since the peer reset the connection.
    reset_secs: u8,
    /// Dropping this cancels the latest authorization request, so a connection never has more than one.
    pub authorization: Option<Box<tokio::sync::oneshot::Sender<()>>>,
    /// Whether it is in [`Driver::parked`].
    pub parked: bool,
    /// Set while it waits for its turn to be read.
    ticket: Option<Ticket>,
    /// The shard has been told that the connection is not being read.
    pub unread: bool,
    /// Whether it is in [`Driver::dirty`].
    pub queued: bool,
    pub closing: Closing,
    pub peer: Box<str>,
    pub tenant: TenantId,
    pub version: mast_core::codec::Version,
    pub certificate: Option<Box<TrackedCertificate>>,
    /// `None` for the broker's own clients.
    pub login_basis: Option<Arc<LoginBasis>>,
    _permit: Option<Permit>,
}

/// Sends a CONNACK with `reason` and closes the connection, without involving the shard.
pub(super) fn refuse(
    Arrival { socket, mut transport, admission, mut unwritten, .. }: Arrival,
    reason: Reason,
) {
    if transport.send(&admission.refusal(reason), &mut unwritten).is_ok() {
        // The socket's buffer is empty, so the write fails only if the client is gone.
        socket.write_now(&unwritten).unwrap_or_default();
    }
}

impl Driver {
    /// Gives an authenticated connection to the shard. If it returns an ID, the caller must spawn the connection's task.
    pub(super) fn admit(&mut self, mut arrival: Arrival) -> Option<ConnId> {
        let certificate = arrival.transport.take_certificate();
        let revoked = certificate.as_deref().is_some_and(TrackedCertificate::is_revoked)
            || arrival.login_basis.as_deref().is_some_and(|basis| self.is_withdrawn(basis, &arrival.peer));
        if revoked || !(arrival.last_look.0)(&arrival.admission) {
            refuse(arrival, if revoked { Reason::NOT_AUTHORIZED } else { Reason::BANNED });
            return None;
        }
        let Arrival { socket, transport, admission, login_basis, unwritten, peer, permit, .. } = arrival;
        let socket = match socket.register() {
            Ok(socket) => socket,
            Err(error) => {
                mast_base::warn!(%error, "a connection could not be registered with its shard");
                return None;
            }
        };
        if let Some(previous) = self.shard.connection_of(admission.identity.tenant, &admission.client_id) {
            self.read_before_takeover(previous);
        }
        let id = self.allocate();
        let io = ConnIo {
            socket,
            layers: Layers::if_needed(transport, unwritten),
            waker: None,
            blocked: false,
            output_size: BufferSize::default(),
            paused: false,
            ended: false,
            write_failed: false,
            reset_secs: 0,
            authorization: None,
            parked: false,
            ticket: None,
            unread: false,
            queued: false,
            closing: Closing::No,
            peer,
            tenant: admission.identity.tenant,
            version: admission.version,
            certificate,
            login_basis,
            _permit: permit,
        };
        self.slots[id.idx as usize].io = Some(io);
        self.trace_arrival(id, &admission);
        if self.setup.logins.is_listed(&admission.identity) {
            self.shard.handle(self.now, Input::ListedUser(id));
        }
        self.feed(Input::Admit { conn: id, admission });
        self.mark_dirty(id);
        Some(id)
    }

    /// A client's new connection can be admitted before the last packets of its previous one are read.
    fn read_before_takeover(&mut self, id: ConnId) {
        let mut block = std::mem::take(&mut self.block);
        block.resize(READ_BUFFER_BYTES, 0);
        for _ in 0..READS_PER_TURN {
            let has_room =
                self.shard.unprocessed(id).len() <= MAX_INHERITED_BYTES && !self.waits_for_memory(id);
            let reading = self.slot(id).filter(|io| {
                io.closing == Closing::No && !io.ended && !io.parked && (has_room || !io.paused)
            });
            let Some(n) = reading.and_then(|io| io.socket.read_pending(&mut block)) else { break };
            self.receive(id, &block[..n]);
        }
        self.block = block;
    }

    /// Polls a connection; it is ready once the connection has ended. `moved` is true for the first poll on another thread.
    pub(super) fn poll_conn(&mut self, id: ConnId, cx: &mut Context<'_>, moved: bool) -> Poll<()> {
        self.close_if_revoked(id, cx.waker());
        let Some(io) = self.slot(id) else { return Poll::Ready(()) };
        if moved && let Err(error) = io.socket.register_here() {
            mast_base::debug!(%error, "failed to move a socket; its previous thread keeps reporting its events");
        }
        if io.waker.as_ref().is_none_or(|w| !w.will_wake(cx.waker())) {
            io.waker = Some(cx.waker().clone());
        }
        if io.blocked {
            match io.socket.poll_writable(cx) {
                Poll::Ready(Ok(())) => {
                    io.blocked = false;
                    self.mark_dirty(id);
                }
                Poll::Ready(Err(_)) => return self.finish_close(id),
                Poll::Pending => {}
            }
        }
        let Some(io) = self.slot(id) else { return Poll::Ready(()) };
        match io.closing {
            Closing::Now => return self.finish_close(id),
            Closing::No | Closing::Flushing | Closing::Lingering => {}
        }
        self.read_some(id, cx)
    }

    fn read_some(&mut self, id: ConnId, cx: &mut Context<'_>) -> Poll<()> {
        let mut block = std::mem::take(&mut self.block);
        block.resize(READ_BUFFER_BYTES, 0);
        let mut result = Poll::Pending;
        for turn in 0.. {
            let Some(io) = self.slot(id) else {
                result = Poll::Ready(());
                break;
            };
            // A closing connection is read to its end regardless of backpressure, because its input is discarded.
            if io.closing == Closing::No {
                if io.paused || io.ended {
                    break;
                }
                if self.must_wait(id) {
                    self.park(id);
                    break;
                }
                self.resume_reading(id);
            }
            let Some(io) = self.slot(id) else { break };
            match io.socket.poll_readable(cx) {
                Poll::Pending => break,
                Poll::Ready(Err(_)) => {
                    result = self.finish_close(id);
                    break;
                }
                Poll::Ready(Ok(())) => {}
            }
            if turn == READS_PER_TURN {
                cx.waker().wake_by_ref();
                break;
            }
            let Some(limit) = self.read_limit(id) else { break };
            let Some(io) = self.slot(id) else { break };
            match io.socket.read(&mut block[..limit]) {
                Ok(ReadOutcome::Bytes(n) | ReadOutcome::Last(n)) => self.receive_and_charge(id, &block[..n]),
                Ok(ReadOutcome::Nothing) => {}
                Ok(ReadOutcome::End) | Err(_) => {
                    if !self.end_and_charge(id) {
                        // The peer may have closed only its own direction, so it still gets its pending output.
                        self.flush_conn(id);
                        if !self.slot(id).is_some_and(|io| io.blocked && io.closing == Closing::Flushing) {
                            result = self.finish_close(id);
                        }
                    }
                    break;
                }
            }
        }
        self.block = block;
        if result.is_pending() && !self.dirty.is_empty() {
            self.wake_flusher();
        }
        result
    }

    /// How many bytes a readable connection may read now. `None` if it has to wait for a later round.
    fn read_limit(&mut self, id: ConnId) -> Option<usize> {
        let io = self.slots.get_mut(id.idx as usize)?.io.as_mut()?;
        if !self.rounds.has_several_tenants() || io.closing != Closing::No {
            return Some(READ_BUFFER_BYTES);
        }
        if self.rounds.may_read(io.tenant, id, &mut io.ticket) {
            return Some(self.rounds.read_size(io.tenant, self.shard.has_published(id), self.now.mono));
        }
        self.suspend_keep_alive(id);
        self.request_round();
        None
    }

    /// Handles received bytes, and charges the time to their tenant.
    fn receive_and_charge(&mut self, id: ConnId, raw: &[u8]) {
        let Some(tenant) = self.charged_tenant(id) else { return self.receive(id, raw) };
        let started = self.clock.mono();
        self.receive(id, raw);
        let micros = self.clock.mono().micros_since(started);
        self.rounds.charge(tenant, (raw.len(), self.shard.has_published(id)), micros);
        self.input_meter.charge(self.setup.pressure.input(), tenant, raw.len());
    }

    /// Like [`Driver::peer_ended`], and charges the time, which grows with the session's subscriptions.
    fn end_and_charge(&mut self, id: ConnId) -> bool {
        let Some(tenant) = self.charged_tenant(id) else { return self.peer_ended(id) };
        let started = self.clock.mono();
        let has_input = self.peer_ended(id);
        self.rounds.charge(tenant, (0, false), self.clock.mono().micros_since(started));
        has_input
    }

    /// The tenant to charge for a connection's time; `None` on a node with one tenant.
    fn charged_tenant(&mut self, id: ConnId) -> Option<TenantId> {
        let is_measured = self.rounds.has_several_tenants();
        self.slot(id).filter(|_| is_measured).map(|io| io.tenant)
    }

    /// Decodes received bytes through TLS and WebSocket, and feeds them to the shard.
    fn receive(&mut self, id: ConnId, raw: &[u8]) {
        let Some(io) = self.slot(id) else { return };
        if io.closing != Closing::No {
            return;
        }
        io.reset_secs = 0;
        if let Some(layers) = &mut io.layers {
            let mut mqtt = Vec::new();
            let flow = layers.receive(raw, &mut mqtt);
            let has_response = !layers.unwritten().is_empty();
            if !mqtt.is_empty() {
                self.trace_input(id, &mqtt);
                self.feed(Input::Received { conn: id, bytes: &mqtt });
            }
            if has_response {
                self.mark_dirty(id);
            }
            match flow {
                Ok(Flow::Open) => {}
                Ok(Flow::Closed) => {
                    self.peer_ended(id);
                }
                Err(error) => {
                    let peer = self.slot(id).map(|io| io.peer.clone()).unwrap_or_default();
                    mast_base::debug!(%peer, %error, "transport error");
                    self.start_close(id);
                }
            }
        } else {
            self.trace_input(id, raw);
            self.feed(Input::Received { conn: id, bytes: raw });
        }
        self.flush_large();
    }

    /// Handles the end of the peer's input. Returns true if the shard still has some of it to process; the shard then
    /// closes the connection when it is done.
    fn peer_ended(&mut self, id: ConnId) -> bool {
        let Some(io) = self.slot(id).filter(|io| io.closing == Closing::No) else { return false };
        io.ended = true;
        self.feed(Input::Ended { conn: id });
        self.slot(id).is_some_and(|io| io.closing == Closing::No)
    }

    /// Closes a connection for a reason outside MQTT. The shard is notified now, and the socket closes after its last TLS
    /// or WebSocket bytes.
    pub(super) fn start_close(&mut self, id: ConnId) {
        let begins = self.slot(id).is_some_and(|io| io.closing == Closing::No);
        if begins {
            self.close(id, true);
            self.feed(Input::Closed { conn: id });
        }
    }

    /// Closes a connection: after its pending output if `flush` is set, otherwise at once.
    pub(super) fn close(&mut self, id: ConnId, flush: bool) {
        let deadline = self.clock.mono().after_micros(LINGER_MICROS);
        let Some(io) = self.slot(id) else { return };
        let begins = flush && io.closing == Closing::No;
        if !flush {
            io.closing = Closing::Now;
        } else if begins {
            io.closing = Closing::Flushing;
        }
        if let Some(waker) = &io.waker {
            waker.wake_by_ref();
        }
        if begins {
            self.closing.push_back((deadline, id));
            if self.closing.len() == 1 {
                self.wake_timer();
            }
        }
        self.mark_dirty(id);
    }

    /// Stops reading from a connection until there is room for its input.
    fn park(&mut self, id: ConnId) {
        let Some(io) = self.slot(id) else { return };
        if io.parked {
            return;
        }
        io.parked = true;
        self.suspend_keep_alive(id);
        self.parked.push_back(id);
        if self.parked.len() == 1 {
            self.wake_timer();
        }
    }

    fn suspend_keep_alive(&mut self, id: ConnId) {
        if self.slot(id).is_some_and(|io| !std::mem::replace(&mut io.unread, true)) {
            let now = self.now();
            self.shard.handle(now, Input::Unread { conn: id, unread: true });
        }
    }

    fn resume_reading(&mut self, id: ConnId) {
        if self.slot(id).is_some_and(|io| std::mem::take(&mut io.unread)) {
            let now = self.now();
            self.shard.handle(now, Input::Unread { conn: id, unread: false });
        }
    }

    /// Wakes a batch of parked connections. The next timer tick handles the rest.
    pub(super) fn unpark(&mut self) {
        if self.is_crowded() {
            return;
        }
        for _ in 0..self.parked.len().min(UNPARKS_PER_TICK) {
            let Some(id) = self.parked.pop_front() else { return };
            if self.must_wait(id) {
                self.parked.push_back(id);
            } else if let Some(io) = self.slot(id) {
                io.parked = false;
                wake(io);
            }
        }
    }

    /// Closes paused and parked connections that the peer has reset. They are not being read, so nothing else would notice.
    pub(super) fn close_reset_connections(&mut self) {
        if self.paused == 0 && self.parked.is_empty() {
            return;
        }
        for idx in 0..self.slots.len() {
            let slot = &mut self.slots[idx];
            let id = ConnId { idx: idx as u32, generation: slot.generation };
            let Some(io) = slot.io.as_mut().filter(|io| io.paused || io.parked) else { continue };
            if io.reset_secs > 0 || io.write_failed || io.socket.is_dead() {
                io.reset_secs = io.reset_secs.saturating_add(1);
            }
            if io.reset_secs > RESET_GRACE_SECS {
                self.close(id, false);
            }
        }
    }

    /// Tells the shard that the connection has ended, and frees its slot.
    fn finish_close(&mut self, id: ConnId) -> Poll<()> {
        self.feed(Input::Closed { conn: id });
        self.release(id);
        if !self.dirty.is_empty() {
            self.wake_flusher();
        }
        Poll::Ready(())
    }

    /// Ends the closing connections whose deadline has passed. The timer calls this.
    pub(super) fn end_expired_closes(&mut self) {
        let now = self.clock.mono();
        while let Some((deadline, id)) = self.closing.front().copied()
            && deadline <= now
        {
            self.closing.pop_front();
            if let Some(io) = self.slot(id) {
                io.closing = Closing::Now;
                wake(io);
            }
        }
    }

    /// Puts a connection on the dirty list.
    pub(super) fn mark_dirty(&mut self, id: ConnId) {
        self.charge_output(id);
        if let Some(io) = self.slot(id)
            && !io.queued
        {
            io.queued = true;
            self.dirty.push(id);
            self.wake_flusher();
        }
    }

    pub(super) fn wake_flusher(&mut self) {
        if !std::mem::replace(&mut self.flush_due, true)
            && let Some(flusher) = &self.flusher
        {
            flusher.wake_by_ref();
        }
    }

    pub(super) fn wake_timer(&self) {
        if let Some(timer) = &self.timer {
            timer.wake_by_ref();
        }
    }

    /// Writes large output immediately instead of at the end of the turn.
    fn flush_large(&mut self) {
        // Check only a few: checking all of them after every read would cost more than it saves.
        for _ in 0..self.dirty.len().min(FLUSH_CHECKS_PER_READ) {
            self.flush_check_index =
                if self.flush_check_index >= self.dirty.len() { 0 } else { self.flush_check_index };
            let id = self.dirty[self.flush_check_index];
            self.flush_check_index += 1;
            let large = self.shard.output(id).is_some_and(|out| out.len() >= EARLY_FLUSH_BYTES);
            if large {
                self.flush_conn(id);
            }
        }
    }
}
