//! [`Conn`] and its transitions.

use crate::codec::{self, Connect, Packet, PacketType, Version};
use crate::conn::acks::AckQueue;
use crate::conn::alias::{AliasesIn, AliasesOut};
use crate::conn::extras::{Extras, Kind};
use crate::conn::frame::complete_frame;
use crate::conn::handshake::Admission;
use crate::conn::origin::ConnOrigin;
use crate::conn::outbuf::{OutBuf, SHARE_FROM};
use crate::conn::pipeline::{Fence, Pipeline, Reauth};
use crate::conn::publishes::Publishes;
use crate::conn::quota::ConnQuota;
use crate::conn::timeouts::Activity;
use crate::field::{Sink, Source};
use crate::identity::{CONNECTOR_PREFIX, CONNECTOR_USER, is_shared_session};
use crate::ids::{ConnId, SessionId, TenantId};
use crate::message::Message;
use crate::redaction::parser::Stream;
use crate::redaction::{put_stream, take_stream};
use crate::route_cache::RouteCache;
use crate::sparse::Sparse;
use crate::store::position::Seq;
use crate::sys::Cut;
use crate::sys::traffic::Traffic;
use crate::tenant::mount::Mount;
use crate::time::{Mono, Now, Wall};
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::net::IpAddr;

/// Reading pauses once a connection that is not yet online has buffered more than this many bytes.
const HOLD_MAX: usize = 8 * 1024;

/// Reading pauses at this many appends in flight per connection. This bounds stored QoS 0 publishes, which
/// Receive Maximum does not cover.
const APPENDS_MAX: u32 = 1000;

/// Output allowance for responses, in addition to that for messages, in bytes: about 250,000
/// acknowledgements.
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// Maximum number of unacknowledged publishes from a connector.
const CONNECTOR_WINDOW: u16 = 1000;

/// QoS bits in the first byte of a PUBLISH.
const QOS_BITS: u8 = 0b0110;

/// An empty input buffer is freed if its capacity exceeds this many bytes.
const HOLD_CAPACITY_KEPT: usize = 4096;

/// The lifecycle stage of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// CONNACK is waiting for the store. No packets are processed.
    Connecting,
    /// CONNACK has been sent.
    Online,
    /// The driver was told to close the socket. Further input is ignored.
    Closing,
}

/// What the node's settings and the tenant's limits allow a client.
pub(crate) struct Terms {
    pub receive_maximum: u16,
    pub max_packet: u32,
    pub keep_alive_secs: u16,
    pub aliases_in: AliasesIn,
    pub aliases_out: AliasesOut,
    /// See [`crate::settings::Settings::out_high_water`].
    pub out_high_water: usize,
}

/// The state of one client connection.
///
/// Its phase only advances: from connecting to online, and from either to closing. An online connection has a session. A
/// closing one holds no input.
#[derive(Debug)]
pub(crate) struct Conn {
    id: ConnId,
    phase: Phase,
    version: Version,
    mount: Mount,
    /// A handle that matches no session until [`Conn::bind`].
    session: SessionId,
    out: OutBuf,
    /// Limit on buffered output in bytes, excluding shared payloads; see [`Conn::ignores_responses`].
    out_max: usize,
    /// The largest shared payload since the output was last empty. One large message does not make a slow consumer.
    out_largest: u32,
    /// The connection is in the list of those with new output.
    dirty: bool,
    /// The driver was told to stop reading.
    paused: bool,
    /// The driver has stopped reading for its own reasons.
    unread: bool,
    /// Unprocessed input: an incomplete frame, or bytes received while processing was blocked. It starts at a packet.
    hold: Sparse<Vec<u8>>,
    /// In a cluster, the position of its CONNECT in the store's order.
    arrived: Seq,
    /// The client has closed its side. The connection ends once `hold` is processed.
    ended: bool,
    /// The fence state of the next packet in `hold`.
    fence: Fence,
    activity: Activity,
    /// The client's Maximum Packet Size, in bytes.
    max_packet_out: u32,
    /// The Maximum Packet Size announced to the client, in bytes.
    max_packet_in: u32,
    origin: ConnOrigin,
    /// The client accepts Reason Strings and User Properties [MQTT-3.1.2-29].
    problem_info: bool,
    aliases_in: AliasesIn,
    aliases_out: Sparse<AliasesOut>,
    /// Cached results for the topic of its last PUBLISH.
    route: Option<Box<RouteCache>>,
    acks: Sparse<AckQueue>,
    publishes: Publishes,
    /// Boxed twice, which keeps a connection in a smaller size class of the allocator.
    username: Option<Box<Box<str>>>,
    /// Client ID and address, kept until CONNACK to log a refusal.
    applicant: Option<Box<(Box<str>, Option<IpAddr>)>>,
    extras: Sparse<Extras>,
    reauth: Reauth,
    quota: ConnQuota,
    pipeline: Pipeline,
    /// Not yet added to the tenant's counters.
    traffic: Traffic,
}

crate::field::variants! { Phase { 0 Connecting, 1 Online, 2 Closing } }
crate::field::fields! {
    Conn {
        id, phase, version, mount, session, out, out_max, dirty, paused, unread, arrived, ended, fence, activity,
        max_packet_out, origin, problem_info, aliases_in, aliases_out, route, acks, reauth, publishes, username, extras,
        max_packet_in, quota, applicant, out_largest, pipeline, traffic;
        hold(put_hold, take_hold)
    }
}

/// Unprocessed input always starts at a packet boundary, so a new stream can parse it.
fn put_hold(conn: &Conn, out: &mut Sink) {
    let payloads = out.payloads.has(Some(conn.mount.tenant()));
    put_stream(&conn.hold, Some(&mut Stream::new(conn.version, payloads)), out);
}

fn take_hold(from: &mut Source<'_>) -> Option<Sparse<Vec<u8>>> {
    let mut hold = Vec::new();
    take_stream(from, &mut hold)?;
    Some(hold.into())
}

/// Identity, negotiated values and the parts that keep their own invariants.
impl Conn {
    pub const fn id(&self) -> ConnId {
        self.id
    }

    pub const fn version(&self) -> Version {
        self.version
    }

    pub const fn session(&self) -> SessionId {
        self.session
    }

    pub const fn max_packet_in(&self) -> u32 {
        self.max_packet_in
    }

    pub const fn max_packet_out(&self) -> u32 {
        self.max_packet_out
    }

    pub const fn wants_problem_info(&self) -> bool {
        self.problem_info
    }

    pub fn origin(&self) -> &ConnOrigin {
        &self.origin
    }

    pub fn origin_mut(&mut self) -> &mut ConnOrigin {
        &mut self.origin
    }

    pub fn is_bridge(&self) -> bool {
        self.extras.is_bridge()
    }

    pub fn credential_expiry(&self) -> Option<Wall> {
        self.extras.expires()
    }

    pub const fn activity(&self) -> &Activity {
        &self.activity
    }

    pub const fn aliases_in(&self) -> &AliasesIn {
        &self.aliases_in
    }

    pub const fn aliases_in_mut(&mut self) -> &mut AliasesIn {
        &mut self.aliases_in
    }

    pub fn acks(&self) -> &AckQueue {
        &self.acks
    }

    pub fn acks_mut(&mut self) -> &mut AckQueue {
        &mut self.acks
    }

    pub const fn publishes(&self) -> &Publishes {
        &self.publishes
    }

    pub const fn publishes_mut(&mut self) -> &mut Publishes {
        &mut self.publishes
    }

    pub const fn quota(&self) -> &ConnQuota {
        &self.quota
    }

    pub const fn quota_mut(&mut self) -> &mut ConnQuota {
        &mut self.quota
    }

    pub const fn out(&self) -> &OutBuf {
        &self.out
    }

    pub const fn out_mut(&mut self) -> &mut OutBuf {
        &mut self.out
    }

    pub const fn pipeline(&self) -> &Pipeline {
        &self.pipeline
    }

    pub const fn pipeline_mut(&mut self) -> &mut Pipeline {
        &mut self.pipeline
    }

    pub fn aliases_out(&self) -> &AliasesOut {
        &self.aliases_out
    }

    pub fn aliases_out_mut(&mut self) -> &mut AliasesOut {
        &mut self.aliases_out
    }

    pub const fn traffic_mut(&mut self) -> &mut Traffic {
        &mut self.traffic
    }

    pub const fn tenant(&self) -> TenantId {
        self.mount.tenant()
    }

    pub fn username(&self) -> Option<&str> {
        self.username.as_deref().map(|name| &**name)
    }

    pub fn auth_method(&self) -> Option<&str> {
        self.extras.auth_method()
    }

    /// Whether this is a connector's own connection. MQTT 5 has no bridge flag that a client could set.
    pub fn is_connector(&self) -> bool {
        self.is_bridge() && self.version == Version::V5
    }

    /// Whether it counts as a connected client. A hidden client that acts for a user, such as a caller of the API, does not.
    /// Neither does one of a shared connector or a service.
    pub fn is_counted(&self) -> bool {
        !self.is_connector()
            || !self.extras.is_shared() && self.username().is_none_or(|user| user == CONNECTOR_USER)
    }

    /// Whether its deliveries get no topic alias, message ID or origin.
    #[inline]
    pub fn takes_bare_publishes(&self) -> bool {
        self.aliases_out.is_off() && !self.is_connector() && !self.origin.is_wanted()
    }

    /// Whether this is a connector that opens and closes its own delivery window.
    pub fn controls_flow(&self) -> bool {
        self.is_connector() && self.auth_method() == Some(super::flow_control::METHOD)
    }

    /// The size of the parts that are allocated on first use, without their contents.
    pub fn boxed_bytes(&self) -> usize {
        self.out.boxed_bytes()
            + self.hold.boxed_bytes()
            + self.activity.boxed_bytes()
            + self.aliases_in.boxed_bytes()
            + self.aliases_out.boxed_bytes()
            + self.acks.boxed_bytes()
            + self.publishes.boxed_bytes()
            + self.extras.boxed_bytes()
            + self.quota.boxed_bytes()
            + self.traffic.boxed_bytes()
            + self.username.as_deref().map_or(0, size_of_val)
    }
}

/// The lifecycle.
impl Conn {
    /// A connection without limits, which is waiting for its CONNACK.
    pub fn new(id: ConnId, version: Version, mount: Mount, now: Now) -> Conn {
        Conn {
            id,
            phase: Phase::Connecting,
            version,
            mount,
            session: SessionId { idx: u32::MAX, generation: u32::MAX },
            out: OutBuf::default(),
            out_max: usize::MAX,
            out_largest: 0,
            dirty: false,
            paused: false,
            unread: false,
            hold: Sparse::default(),
            arrived: Seq(0),
            ended: false,
            fence: Fence::Open,
            activity: Activity::new(now),
            max_packet_out: u32::MAX,
            max_packet_in: u32::MAX,
            origin: Default::default(),
            problem_info: true,
            aliases_in: AliasesIn::default(),
            aliases_out: Sparse::default(),
            route: None,
            acks: Sparse::default(),
            publishes: Publishes::new(u16::MAX),
            username: None,
            applicant: None,
            extras: Sparse::default(),
            reauth: Reauth::Idle,
            quota: ConnQuota::default(),
            pipeline: Pipeline::default(),
            traffic: Traffic::default(),
        }
    }

    /// Fixes the values that apply for the whole connection. A connector has no keep alive and its own Receive Maximum.
    pub fn negotiate(&mut self, connect: &Connect<'_>, admission: &Admission, terms: Terms) {
        debug_assert!(self.is_connecting());
        let bridge = connect.bridge || admission.client_id.starts_with(CONNECTOR_PREFIX);
        let connector = bridge && self.version == Version::V5;
        self.publishes = Publishes::new(if connector { CONNECTOR_WINDOW } else { terms.receive_maximum });
        self.activity.set_keep_alive(if connector { 0 } else { terms.keep_alive_secs });
        self.out_max = terms.out_high_water.saturating_add(RESPONSE_BYTES_MAX);
        self.max_packet_out = connect.props.maximum_packet_size().unwrap_or(u32::MAX);
        self.max_packet_in = terms.max_packet;
        self.problem_info = connect.props.request_problem_info().unwrap_or(true);
        self.aliases_in = terms.aliases_in;
        if !terms.aliases_out.is_off() {
            self.aliases_out = terms.aliases_out.into();
        }
        self.username = admission.identity.principal.clone().map(Box::new);
        self.applicant = Some(Box::new((admission.client_id.clone(), admission.identity.claims.source)));
        let flow_control = connect.props.auth_method().filter(|_| connector).map(Box::from);
        let auth_method = admission.auth_method.clone().or(flow_control);
        let kind = match bridge {
            true if is_shared_session(&admission.client_id) => Kind::Shared,
            true => Kind::Bridge,
            false => Kind::Client,
        };
        self.extras.assign(Extras::new(admission.identity.expires, kind, auth_method));
        self.traffic.received(Packet::Connect(*connect).encoded_len(connect.version));
        self.hold.assign(admission.leftover.clone());
    }

    pub fn is_connecting(&self) -> bool {
        self.phase == Phase::Connecting
    }

    pub fn is_online(&self) -> bool {
        self.phase == Phase::Online
    }

    pub fn is_closing(&self) -> bool {
        self.phase == Phase::Closing
    }

    /// The position of the CONNECT in the cluster store's order.
    pub const fn arrival(&self) -> Seq {
        self.arrived
    }

    pub fn set_arrival(&mut self, at: Seq) {
        self.arrived = at;
    }

    /// Assigns the session that the CONNECT resumes or creates.
    pub fn bind(&mut self, session: SessionId) {
        debug_assert!(self.is_connecting());
        self.session = session;
    }

    /// Records that the CONNACK has been written.
    pub fn go_online(&mut self) {
        debug_assert!(self.is_connecting() && self.session.idx != u32::MAX);
        self.phase = Phase::Online;
        self.applicant = None;
    }

    /// Stops processing input, and returns the input that was not processed.
    pub fn begin_close(&mut self) -> Vec<u8> {
        debug_assert!(!self.is_closing());
        self.phase = Phase::Closing;
        self.take_unprocessed()
    }

    /// Takes the client ID and address, to log a refused CONNECT.
    pub fn take_applicant(&mut self) -> (Box<str>, Option<IpAddr>) {
        *self.applicant.take().unwrap_or_default()
    }

    /// `None` unless this is a client that waits for its CONNACK.
    pub fn applicant(&self) -> Option<super::applicant::Applicant<'_>> {
        let (client_id, source) =
            self.applicant.as_deref().filter(|_| self.is_connecting() && !self.is_connector())?;
        let user = self.username();
        Some(super::applicant::Applicant {
            conn: self.id(),
            tenant: self.tenant(),
            client_id,
            user,
            source: *source,
        })
    }
}

/// Input and backpressure.
impl Conn {
    pub fn unprocessed(&self) -> &[u8] {
        &self.hold
    }

    /// Buffers input that cannot be processed yet. A closing connection discards it.
    pub fn buffer(&mut self, bytes: &[u8]) {
        if !self.is_closing() {
            self.hold.extend_from_slice(bytes);
        }
    }

    /// Buffers only the bytes that complete the first buffered frame, and returns the rest.
    pub fn complete_frame<'a>(&mut self, bytes: &'a [u8]) -> &'a [u8] {
        debug_assert!(self.is_online());
        complete_frame(&mut self.hold, bytes)
    }

    pub fn take_unprocessed(&mut self) -> Vec<u8> {
        self.hold.if_allocated().map(core::mem::take).unwrap_or_default()
    }

    /// Returns the buffer from [`Conn::take_unprocessed`], of which the first `used` bytes were processed.
    pub fn return_unprocessed(&mut self, mut hold: Vec<u8>, used: usize) {
        debug_assert!(self.hold.is_empty());
        hold.drain(..used);
        // An idle connection holds no large buffer.
        if !self.is_closing() && (!hold.is_empty() || hold.capacity() <= HOLD_CAPACITY_KEPT) {
            *self.hold = hold;
        }
    }

    /// Counts a complete packet, which restarts keep alive.
    pub const fn packet_received(&mut self, len: usize, now: Mono) {
        self.activity.restart_keep_alive(now);
        self.traffic.received(len);
    }

    /// Whether the next packet can be processed now.
    pub fn may_process(&self) -> bool {
        self.is_online()
            && !self.quota.is_waiting()
            && self.publishes.appends() < APPENDS_MAX
            && !self.waits_at_fence()
            && !self.pipeline.is_blocked()
            && !self.pipeline.has_yielded()
            && self.reauth != Reauth::Followed
            && !self.ignores_responses()
            && !self.has_full_v3_window()
    }

    /// MQTT 3.x has no Receive Maximum, so the broker stops reading where an MQTT 5 client would have to stop sending.
    fn has_full_v3_window(&self) -> bool {
        self.version != Version::V5 && self.acks.len() >= usize::from(self.publishes.receive_maximum())
    }

    /// Whether the Receive Maximum is used up, but a pending acknowledgement may free some of it.
    fn awaits_window(&self) -> bool {
        self.publishes.is_window_full()
            && self.version.is_v5()
            && (!self.acks.is_empty() || self.pipeline.releases() > 0)
    }

    /// Whether Receive Maximum holds up further publishes.
    pub fn is_held_by_receive_maximum(&self) -> bool {
        self.has_full_v3_window() || self.awaits_window()
    }

    /// The limit on a persistent session's unreleased QoS 2 IDs: one window from earlier connections and one from this.
    /// MQTT 3.x has no window, so its clients get `v3_limit`.
    pub fn max_unreleased(&self, v3_limit: usize) -> usize {
        let windows = 2 * usize::from(self.publishes.receive_maximum());
        self.pipeline.releases() + if self.version.is_v5() { windows } else { windows.max(v3_limit) }
    }

    /// Whether every packet processed so far has taken effect and has its response.
    fn is_settled(&self) -> bool {
        self.publishes.appends() == 0 && !self.pipeline.has_subscriptions() && self.pipeline.releases() == 0
    }

    /// Blocks the connection and returns true if the packet that starts with `first_byte` must wait for an earlier one.
    pub fn defer(&mut self, first_byte: u8) -> bool {
        debug_assert!(!self.pipeline.is_blocked());
        let is = |ty: PacketType| first_byte >> 4 == ty as u8;
        let waits = if is(PacketType::Publish) {
            self.pipeline.has_subscriptions() || (first_byte & QOS_BITS != 0 && self.awaits_window())
        } else if is(PacketType::Subscribe) || is(PacketType::Unsubscribe) {
            self.publishes.appends() > 0
        } else {
            is(PacketType::Disconnect) && !self.is_settled()
        };
        if waits {
            self.pipeline.block();
        }
        waits
    }

    /// Defers the next packet until a pending subscription is acknowledged. Returns false if none is pending.
    pub const fn wait_for_subscriptions(&mut self) -> bool {
        let waits = self.pipeline.has_subscriptions();
        if waits {
            self.pipeline.block();
        }
        waits
    }

    /// Allows another attempt at the next packet. Returns true if there may be anything to process.
    pub fn unblock(&mut self) -> bool {
        self.pipeline.unblock();
        self.paused || self.ended || !self.hold.is_empty()
    }

    pub const fn is_paused(&self) -> bool {
        self.paused
    }

    /// Decides whether the driver should read the socket. Returns true if [`Conn::is_paused`] has changed.
    /// With `reads_ahead`, a blocked connection is read until a few packets wait behind its first.
    pub fn update_pause(&mut self, reads_ahead: bool) -> bool {
        let pause = !self.is_closing()
            && !self.may_process()
            && if reads_ahead {
                self.hold.len() > self.first_frame_len() + HOLD_MAX || self.ignores_responses()
            } else {
                self.hold.len() > HOLD_MAX || self.is_online()
            };
        core::mem::replace(&mut self.paused, pause) != pause
    }

    fn first_frame_len(&self) -> usize {
        codec::cut(&self.hold, self.max_packet_in).ok().flatten().map_or(0, |frame| frame.total)
    }

    /// Removes the PINGREQ packets among the few that follow the first buffered packet. Returns their number, and that of the
    /// examined packets.
    pub fn take_pings(&mut self) -> (usize, usize) {
        let mut at = self.first_frame_len();
        let end = at + HOLD_MAX;
        let mut kept = at;
        let mut pings = 0;
        let mut examined = 0;
        while at < end
            && let Ok(Some(frame)) = codec::cut(&self.hold[at..], self.max_packet_in)
            && frame.first >> 4 != PacketType::Disconnect as u8
        {
            let len = frame.total;
            if frame.first == (PacketType::PingReq as u8) << 4 && frame.body.is_empty() {
                pings += 1;
            } else {
                if pings > 0 {
                    self.hold.copy_within(at..at + len, kept);
                }
                kept += len;
            }
            at += len;
            examined += 1;
        }
        if pings > 0 {
            self.hold.drain(kept..at);
        }
        (pings, examined)
    }

    /// Records that the driver has stopped or resumed reading for its own reasons, which restarts keep alive.
    pub const fn set_unread(&mut self, unread: bool, now: Mono) {
        self.unread = unread;
        self.activity.restart_keep_alive(now);
    }

    /// Records that the client has closed its side.
    pub const fn end_input(&mut self) {
        self.ended = true;
    }

    /// Whether the client's stream has ended, and all its complete packets are processed and acknowledged.
    pub fn is_finished(&self) -> bool {
        self.ended
            && self.is_online()
            && self.is_settled()
            && matches!(codec::cut(&self.hold, self.max_packet_in), Ok(None))
    }

    /// Lends out the route cache for the duration of one publish.
    pub const fn take_route_cache(&mut self) -> Option<Box<RouteCache>> {
        self.route.take()
    }

    pub fn return_route_cache(&mut self, cache: Option<Box<RouteCache>>) {
        debug_assert!(self.route.is_none());
        self.route = cache;
    }

    pub const fn has_published(&self) -> bool {
        self.route.is_some()
    }
}

/// The fence that makes a SUBSCRIBE or UNSUBSCRIBE follow earlier messages.
impl Conn {
    /// With `locally`, the packet waits without a store barrier.
    pub const fn wait_at_fence(&mut self, locally: bool) {
        self.fence = if locally { Fence::WaitingLocally } else { Fence::Waiting };
    }

    pub const fn waits_at_fence(&self) -> bool {
        matches!(self.fence, Fence::Waiting | Fence::WaitingLocally)
    }

    /// Lets the waiting packet pass. Returns false if it skipped the store barrier and the store is reachable after all; it
    /// then goes on waiting, for that barrier.
    pub fn pass_fence(&mut self, store_reachable: bool) -> bool {
        debug_assert!(self.waits_at_fence());
        let passes = self.fence == Fence::Waiting || !store_reachable;
        self.fence = if passes { Fence::Passed } else { Fence::Waiting };
        passes
    }

    /// Ends the wait that precedes a SUBSCRIBE's barrier.
    pub const fn catch_up(&mut self) {
        self.fence = Fence::CaughtUp;
    }

    pub const fn has_caught_up(&self) -> bool {
        matches!(self.fence, Fence::CaughtUp)
    }

    pub const fn has_passed_fence(&self) -> bool {
        matches!(self.fence, Fence::Passed | Fence::FannedOut)
    }

    /// Makes the packet wait for the `queued` fan-outs, unless it has done so already. Returns true if it waits.
    pub fn wait_for_fanouts(&mut self, queued: bool) -> bool {
        let waits = queued && self.fence != Fence::FannedOut;
        self.fence = if waits { Fence::Waiting } else { Fence::Open };
        waits
    }

    pub fn fanouts_done(&mut self) {
        self.fence = Fence::FannedOut;
    }
}

/// Re-authentication (MQTT 5, 4.12.1). Checking a credential can be slow, so a connection has one check at a time.
impl Conn {
    /// Returns true if a check is running. The next AUTH and all packets after it then wait.
    pub fn defer_auth(&mut self) -> bool {
        if self.reauth != Reauth::Idle {
            self.reauth = Reauth::Followed;
        }
        self.reauth != Reauth::Idle
    }

    pub fn begin_auth(&mut self) {
        debug_assert_eq!(self.reauth, Reauth::Idle);
        self.reauth = Reauth::Checking;
    }

    /// Returns true if packets were waiting for the check.
    pub fn end_auth(&mut self) -> bool {
        debug_assert_ne!(self.reauth, Reauth::Idle);
        core::mem::take(&mut self.reauth) == Reauth::Followed
    }

    /// Replaces the expiry of the old credential.
    pub fn renew_credential(&mut self, expires: Option<Wall>) {
        self.extras.set_expires(expires);
    }
}

/// Output and timeouts.
impl Conn {
    /// Appends a packet. Returns false if it cannot be encoded or exceeds the client's Maximum Packet Size [MQTT-3.1.2-24].
    pub fn put_if_fits(&mut self, packet: &Packet<'_>) -> bool {
        packet.encoded_len(self.version) <= self.max_packet_out as usize
            && packet.encode(self.version, self.out.tail()).is_ok()
    }

    /// Appends the payload of a PUBLISH. A large one is not copied if its message is `shared`.
    #[inline(always)]
    pub fn put_payload(&mut self, payload: &[u8], shared: Option<&Arc<Message>>) {
        match shared {
            Some(message) if payload.len() >= SHARE_FROM => {
                self.out_largest = self.out_largest.max(payload.len() as u32);
                self.out.put_shared(message.payload_shared());
            }
            Some(_) | None => self.out.put_payload(payload),
        }
        self.traffic.published(payload.len());
    }

    /// Records that there is new output. Returns true if the connection has to be added to the dirty list.
    pub const fn mark_dirty(&mut self) -> bool {
        !core::mem::replace(&mut self.dirty, true)
    }

    /// Records that the dirty list was passed to the driver.
    pub const fn mark_clean(&mut self) {
        self.dirty = false;
    }

    /// Removes the `n` bytes that the driver has written.
    pub fn wrote(&mut self, n: usize, now: Mono) {
        self.out.advance(n);
        if self.out.is_empty() {
            self.out_largest = 0;
        }
        self.traffic.wrote(n);
        self.activity.wrote(now, !self.out.is_empty());
    }

    /// Whether the pending output, apart from its largest payload, has reached `high_water` bytes.
    pub fn is_slow(&self, high_water: usize) -> bool {
        self.out.len().saturating_sub(self.out_largest as usize) >= high_water
    }

    /// Whether the client keeps sending requests without reading the responses. Its input is paused until it reads them.
    pub fn ignores_responses(&self) -> bool {
        self.out.own_len() >= self.out_max
    }

    /// Checks for a missed keep alive [MQTT-3.1.2-22] or an overdue packet. Silence means nothing while the broker is not
    /// reading the socket.
    pub fn check_input(&mut self, now: Mono, packet_timeout_micros: u64) -> Option<Cut> {
        let reading = !(self.paused || self.unread || self.ended || self.pipeline.is_blocked());
        if reading && self.activity.keep_alive_deadline().is_some_and(|at| at <= now) {
            return Some(Cut::KeepAlive);
        }
        self.activity
            .check_packet(reading && !self.hold.is_empty(), now, packet_timeout_micros)
            .then_some(Cut::PacketTimeout)
    }

    /// Frees an idle output buffer, and returns whether pending output has made no progress for `stall_micros`.
    pub fn check_output(&mut self, now: Mono, stall_micros: u64) -> bool {
        self.out.shrink_if_idle();
        self.activity.check_output(!self.out.is_empty(), now, stall_micros)
    }
}
