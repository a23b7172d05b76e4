//! Flow control, with which a connector leaves its backlog in the log while it cannot deliver or has no memory for it.

use super::{Delivery, Session, SessionError, SessionOptions};
use crate::codec::{self, PacketType, Property, PropsBuf};
use crate::conn::flow_control::{METHOD, WindowUpdate};
use crate::connector::{EVENT_TOPIC, Routes};
use crate::time::Mono;
use crate::topic;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use bytes::{Buf, Bytes, BytesMut};

/// The bytes that a pending message occupies besides its packet.
const DELIVERY_OVERHEAD: usize = 128;

#[derive(Debug, Default)]
pub(super) struct Flow {
    is_paused: bool,
    /// The pauses that the broker has yet to confirm. Until it does, QoS 1 messages are discarded; it sends them again.
    unconfirmed_pauses: u32,
    /// The bytes of a discarded packet that have yet to arrive.
    discarding: usize,
    /// The limit on [`Session::buffered`]. `None` without flow control.
    limit: Option<usize>,
    /// The largest window that the target's latency has called for.
    grown_window: u16,
    unwritten: usize,
    finished: u64,
    /// The packet IDs of the messages that wait for their dead letter or their copy in the side queue, oldest first.
    copied: VecDeque<u16>,
    /// See [`Session::limit_qos0_to`].
    qos0_routes: Option<Routes>,
}

/// The topic of the PUBLISH at the start of `input`, once it has arrived.
fn topic_of(input: &[u8]) -> Option<&str> {
    let length_bytes = input.get(1..)?.iter().position(|byte| byte & 0x80 == 0)? + 1;
    let (length, rest) = input.get(1 + length_bytes..)?.split_first_chunk()?;
    core::str::from_utf8(rest.get(..usize::from(u16::from_be_bytes(*length)))?).ok()
}

impl Flow {
    /// Whether the QoS 0 message at the start of `input` is from a filter that has stopped collecting.
    fn ignores_qos0(&self, input: &[u8]) -> bool {
        let Some(routes) = &self.qos0_routes else { return false };
        let mut filters = routes.local_filters();
        match topic_of(input) {
            Some(EVENT_TOPIC) => false,
            Some(name) => !filters.any(|filter| topic::matches(filter, name)),
            None => filters.next().is_none(),
        }
    }

    pub const fn unwritten(&self) -> usize {
        self.unwritten
    }

    pub fn copy_started(&mut self, packet_id: u16) {
        self.copied.push_back(packet_id);
    }

    pub fn copy_finished(&mut self, packet_id: u16) {
        if let Some(index) = self.copied.iter().position(|id| *id == packet_id) {
            self.copied.remove(index);
        }
    }

    pub const fn count_finished(&mut self) {
        self.finished += 1;
    }
}

/// A message whose packet has started to arrive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Incoming {
    /// The size of its packet.
    pub packet_bytes: usize,
    /// What it will add to [`Session::buffered`].
    pub buffered_bytes: usize,
    /// Whether the broker sends it again if it is discarded, which it does not at QoS 0.
    pub is_stored: bool,
}

impl Incoming {
    fn of(delivery: &Delivery) -> Incoming {
        Incoming::new(delivery.size(), delivery.packet_id() != 0)
    }

    const fn new(packet_bytes: usize, is_stored: bool) -> Incoming {
        Incoming { packet_bytes, buffered_bytes: packet_bytes + DELIVERY_OVERHEAD, is_stored }
    }
}

impl Session {
    /// Discards the QoS 0 messages that none of `routes` selects, unless they are stored. A subscription that has
    /// [stopped collecting](Session::stop_collecting) still gets them. `None` accepts all.
    pub fn limit_qos0_to(&mut self, routes: Option<Routes>) {
        self.flow.qos0_routes = routes;
    }

    /// A connection with flow control, and its CONNECT. It receives no QoS 1 message before [`Session::resume`].
    #[must_use]
    pub fn paused(client_id: &str, options: SessionOptions, now: Mono) -> (Session, Vec<u8>) {
        let mut props = PropsBuf::new();
        props.push(&Property::AuthMethod(METHOD)).unwrap_or_default();
        let connect = Session::connect_with(client_id, options.window, false, props);
        let flow = Flow { is_paused: true, limit: Some(0), ..Flow::default() };
        (Session { flow, ..Session::new(options, now) }, connect)
    }

    /// Whether the broker holds back QoS 1 messages.
    #[must_use]
    pub const fn is_paused(&self) -> bool {
        self.flow.is_paused
    }

    /// The most QoS 1 messages that may be pending.
    pub(super) fn window(&self) -> u16 {
        self.options.window.max(self.flow.grown_window)
    }

    /// Follows the target's latency. The window never has to shrink, because the buffer limit bounds the memory.
    pub(super) fn grow_window(&mut self) {
        let wanted = self.options.window.saturating_mul(self.dispatcher.window_scale());
        if wanted <= self.window() || self.flow.limit.is_none() {
            return;
        }
        self.flow.grown_window = wanted;
        if !self.flow.is_paused {
            WindowUpdate::Open(wanted).encode(&mut self.output);
        }
    }

    /// Asks the broker for messages, starting with those that [`Session::pause`] returned.
    pub fn resume(&mut self) {
        if core::mem::take(&mut self.flow.is_paused) {
            WindowUpdate::Open(self.window().max(1)).encode(&mut self.output);
        }
    }

    /// Stops deliveries. It keeps the oldest pending messages that fit into `keep_bytes`, and returns the others to the
    /// broker, or drops and counts them if they have QoS 0. The result is the first message that was not kept.
    ///
    /// The connection must come from [`Session::paused`], and the caller must have forgotten the messages beyond
    /// `keep_bytes`.
    pub fn pause(&mut self, keep_bytes: usize) -> Option<Incoming> {
        debug_assert!(self.flow.limit.is_some());
        if self.buffered() > keep_bytes {
            self.hide_previews();
        }
        let mut first_removed = None;
        while self.buffered() > keep_bytes
            && let Some(delivery) = self.pending.pop_back()
        {
            self.pending_bytes -= delivery.size();
            if delivery.packet_id() == 0 {
                self.count_qos0_drop();
            }
            first_removed = Some(Incoming::of(&delivery));
        }
        self.pending.shrink_to_fit();
        self.dispatcher.truncate(self.pending.len());
        let kept = self.flow.copied.iter().copied().chain(self.received().map(Delivery::packet_id));
        let last_kept = kept.rev().find(|id| *id != 0).unwrap_or(0);
        WindowUpdate::Close { last_kept }.encode(&mut self.output);
        self.flow.is_paused = true;
        self.flow.unconfirmed_pauses += 1;
        first_removed
    }

    pub(super) fn pause_confirmed(&mut self) -> Result<(), SessionError> {
        self.flow.unconfirmed_pauses =
            self.flow.unconfirmed_pauses.checked_sub(1).ok_or(SessionError::Protocol)?;
        Ok(())
    }

    /// Frees the memory that a burst has left in its queues, if no message is pending.
    pub fn free_empty_queues(&mut self) {
        if self.pending.is_empty() {
            self.pending.shrink_to_fit();
            self.awaited.shrink_to_fit();
            self.flow.copied.shrink_to_fit();
            self.dispatcher.shrink();
        }
    }

    /// The memory that the pending messages occupy, in bytes.
    #[must_use]
    pub fn buffered(&self) -> usize {
        self.pending_bytes + DELIVERY_OVERHEAD * self.received_len()
    }

    /// Makes [`Session::receive`] stop at a message that would raise [`Session::buffered`] above `bytes`.
    pub const fn set_buffer_limit(&mut self, bytes: usize) {
        self.flow.limit = Some(bytes);
    }

    /// Reports how much of the last [`Session::take_output`] is unwritten. It counts against [`Session::can_publish`].
    pub const fn set_unwritten(&mut self, bytes: usize) {
        self.flow.unwritten = bytes;
    }

    /// The number of pending messages that this connection has finished, with any outcome.
    #[must_use]
    pub const fn finished(&self) -> u64 {
        self.flow.finished
    }

    /// The message at the start of the input that [`Session::receive`] has left.
    #[must_use]
    pub fn incoming(input: &[u8]) -> Option<Incoming> {
        let header = codec::header(input).ok()??;
        let is_publish = PacketType::of_first_byte(header.first) == Some(PacketType::Publish);
        is_publish.then(|| Incoming::new(header.total(), header.first & 0b110 != 0))
    }

    /// Whether [`Session::receive`] will accept this message once it is complete.
    #[must_use]
    pub fn has_room_for(&self, message: Incoming) -> bool {
        // The memory for previews is reserved before they are requested.
        self.previews.is_receiving()
            || self
                .flow
                .limit
                .is_none_or(|limit| self.wants_input() && self.buffered() + message.buffered_bytes <= limit)
    }

    /// Drops and counts the QoS 0 message that [`Session::incoming`] returned, so that later packets can be read.
    pub fn drop_incoming(&mut self, message: Incoming) {
        debug_assert!(!message.is_stored && self.flow.discarding == 0);
        self.flow.discarding = message.packet_bytes;
        self.count_qos0_drop();
    }

    /// The number of received QoS 0 messages that may be lost if the connection ends now.
    #[must_use]
    pub fn unfinished_qos0(&self) -> u64 {
        let mut count = self.pending.iter().filter(|delivery| delivery.packet_id() == 0).count();
        count += self.flow.copied.iter().filter(|id| **id == 0).count();
        count as u64
    }

    /// How many bytes at the start of the unconsumed input belong to a discarded packet.
    #[must_use]
    pub const fn bytes_to_discard(&self) -> usize {
        self.flow.discarding
    }

    fn count_qos0_drop(&mut self) {
        self.count_drop("a QoS 0 message was dropped: the connector's buffer is full".into());
    }

    /// Discards the messages at the start of `input` that are not wanted. Returns whether the next packet may be
    /// consumed.
    pub(super) fn admits(&mut self, input: &mut BytesMut) -> bool {
        loop {
            let discarded = self.flow.discarding.min(input.len());
            input.advance(discarded);
            self.flow.discarding -= discarded;
            match Session::incoming(input) {
                Some(message)
                    if message.is_stored
                        && self.flow.unconfirmed_pauses > 0
                        && !self.previews.is_receiving() =>
                {
                    self.flow.discarding = message.packet_bytes;
                }
                Some(message) if !message.is_stored && self.flow.ignores_qos0(input) => {
                    self.flow.discarding = message.packet_bytes;
                }
                message => return message.is_none_or(|message| self.has_room_for(message)),
            }
        }
    }

    /// Copies a packet that arrives during a pause, which would otherwise keep a buffer of discarded ones alive.
    pub(super) fn detached_if_paused(&self, packet: Bytes) -> Bytes {
        if self.flow.is_paused { Bytes::copy_from_slice(&packet) } else { packet }
    }
}
