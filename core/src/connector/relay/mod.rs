//! The end of one connection of a service: an MQTT server for the *backend*, and an MQTT client in each selected tenant.
//!
//! Every session, cursor and message stays in its tenant. The relay reaches them through *links*, which are internal
//! connections, and stores nothing. It acknowledges a message to its tenant only after the backend has, and a publish to the
//! backend only after its tenant has. See docs/adr/0025-services.md.
//!
//! The driver passes in bytes, calls [`Relay::poll`], and then runs [`Relay::take_actions`] and writes [`Relay::take_output`].

mod backend;
mod crossing;
mod dead_letters;
mod deliveries;
mod failures;
mod grants;
mod inbox;
mod links;
mod members;
mod publishes;
mod requests;
mod subscriptions;
mod tenant;
mod timeouts;
mod trials;
mod window;

pub use dead_letters::{Rejection, ResendId};
pub use failures::{Failures, MessageKey};
pub use grants::Grants;
pub use links::{Action, LinkId};
pub use tenant::Tenant;

use self::backend::Backend;
use self::crossing::Outbound;
use self::dead_letters::DeadLetters;
use self::inbox::{Inbox, Received};
use self::links::{Links, Role};
use self::members::{Members, Wanted};
use self::publishes::Publishes;
use self::subscriptions::Subscriptions;
use self::trials::Trials;
use crate::codec::{self, Connect, Packet, Reason, Violation};
use crate::conn::alias::AliasesIn;
use crate::conn::origin::PROPERTY as ORIGIN_PROPERTY;
use crate::identity::SERVICE_CLIENT_PREFIX;
use crate::ids::TenantId;
use crate::settings::Settings;
use crate::time::Mono;
use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::{Buf, BytesMut};

const CHECK_INTERVAL_MS: u64 = 250;
/// The backend's input pauses while this many bytes wait for its tenants, or this many SUBACKs.
const MAX_UNWRITTEN_BYTES: usize = 8 << 20;
const MAX_PENDING_SUBACKS: usize = 64;
/// The most that is read at once from a link that delivers no messages.
const READ_BYTES: usize = 16 << 10;
/// How long the links get to pass on their last acknowledgements and publishes.
const CLOSING_MS: u64 = 5_000;
/// A backend is disconnected if no tenant accepts a link for this long, so that it can try another node.
const CUT_OFF_MS: u64 = 15_000;

const BACKEND_LEFT: Violation = Violation::new(Reason::SUCCESS, "the client has disconnected", "");

/// The settings of a [`Relay`].
#[derive(Clone, Debug)]
pub struct RelayOptions {
    /// The service's name.
    pub service: String,
    /// A random number. It makes the client IDs of the links unique in a cluster.
    pub nonce: u64,
    /// They do not change during a connection.
    pub grants: Grants,
    /// A backend that has messages and acknowledges none for this long is disconnected. If it skips only one tenant's messages
    /// for this long, those are delivered again.
    pub ack_timeout_ms: u64,
    /// The node's settings.
    pub settings: Arc<Settings>,
}

impl<'a> Wanted<'a> {
    fn of(options: &'a RelayOptions, subscriptions: &'a Subscriptions) -> Wanted<'a> {
        Wanted { service: &options.service, grants: &options.grants, subscriptions }
    }
}

/// What a relay has done since [`Relay::take_counts`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Messages sent to the backend.
    pub delivered: u64,
    /// Publishes passed to a tenant.
    pub published: u64,
    /// Publishes outside the selector or the grants.
    pub refused: u64,
    /// Messages that were too large for the backend, and QoS 0 messages whose link ended before their turn.
    pub dropped: u64,
    /// Links that a tenant has refused or closed, or that timed out.
    pub link_failures: u64,
}

#[derive(Debug)]
struct PendingSubAck {
    packet_id: u16,
    codes: Vec<u8>,
    awaited: BTreeSet<TenantId>,
    due: Mono,
}

#[derive(Clone, Copy, Debug)]
enum Phase {
    Open,
    /// The backend sends nothing more, but some of its packets may be unhandled.
    InputEnded,
    Closing {
        cause: Violation,
        until: Mono,
    },
}

/// One connection of a service.
#[derive(Debug)]
pub struct Relay {
    options: RelayOptions,
    phase: Phase,
    backend: Backend,
    input: BytesMut,
    aliases: AliasesIn,
    wants_origins: bool,
    subscriptions: Subscriptions,
    subacks: Vec<PendingSubAck>,
    /// Messages wait for the first SUBACK, which simple clients expect first.
    is_delivering: bool,
    links: Links,
    members: Members,
    /// The names of the tenants that are closed for a while.
    closed: Vec<String>,
    inbox: Inbox,
    publishes: Publishes,
    outbound: Outbound,
    trials: Trials,
    dead_letters: DeadLetters,
    counts: Counts,
    /// For [`Relay::take_timed_out_tenants`].
    timed_out: BTreeSet<Box<str>>,
    check_at: Mono,
    /// When a tenant last had a link, or none needed one.
    connected_at: Mono,
}

impl Relay {
    /// Responds to an authenticated CONNECT. The relay has no tenant before [`Relay::set_tenants`].
    #[must_use]
    pub fn new(options: RelayOptions, connect: &Connect<'_>, assigned_id: Option<&str>, now: Mono) -> Relay {
        let mut relay = Relay {
            phase: Phase::Open,
            backend: Backend::new(connect, &options.settings, now),
            input: BytesMut::new(),
            aliases: AliasesIn::new(options.settings.topic_alias_max),
            wants_origins: connect
                .props
                .user_properties()
                .any(|property| property == (ORIGIN_PROPERTY, "true")),
            subscriptions: Subscriptions::default(),
            subacks: Vec::new(),
            is_delivering: false,
            links: Links::new(format!("{SERVICE_CLIENT_PREFIX}{}/{:016x}/", options.service, options.nonce)),
            members: Members::default(),
            closed: Vec::new(),
            inbox: Inbox::default(),
            publishes: Publishes::default(),
            outbound: Outbound::default(),
            trials: Trials::default(),
            dead_letters: DeadLetters::default(),
            counts: Counts::default(),
            timed_out: BTreeSet::new(),
            check_at: now.after_millis(CHECK_INTERVAL_MS),
            connected_at: now,
            options,
        };
        if let Err(cause) = relay.backend.accept(connect, assigned_id, &relay.options.settings) {
            relay.phase = Phase::Closing { cause, until: now };
        }
        relay
    }

    /// Replaces the tenants, whose names must differ. Nothing more is sent to or from one that is missing.
    pub fn set_tenants(&mut self, now: Mono, tenants: &[Tenant]) {
        if self.end().is_some() {
            return;
        }
        let selected = BTreeSet::from_iter(tenants.iter().map(|tenant| tenant.id));
        for id in self.members.ids().into_iter().filter(|id| !selected.contains(id)) {
            for link in [self.members.link_of(id), self.publishes.link_of(id)].into_iter().flatten() {
                self.drop_link(now, link);
            }
            self.members.remove(id);
            self.settled(id);
        }
        for tenant in tenants {
            if self.members.tenant(tenant.id).is_some_and(|known| known != tenant)
                && let Some(link) = self.members.link_of(tenant.id)
            {
                self.drop_link(now, link);
            }
            self.members.insert(tenant, &self.subscriptions);
        }
    }

    /// Names the tenants that are missing from [`Relay::set_tenants`] only for a while. A publish to one fails, so that the backend
    /// repeats it, and a subscription waits for its return.
    pub fn set_closed_tenants(&mut self, names: Vec<String>) {
        self.closed = names;
    }

    /// Whether the driver should read from the backend.
    #[must_use]
    pub fn wants_input(&self) -> bool {
        matches!(self.phase, Phase::Open) && !self.awaits_tenants() && !self.backend.is_congested()
    }

    /// Takes the next bytes from the backend. Call [`Relay::poll`] before reading more.
    pub fn receive(&mut self, now: Mono, bytes: &[u8]) {
        self.backend.heard(now);
        self.input.extend_from_slice(bytes);
    }

    /// Reports that the backend's socket has ended. The packets that it has sent are still handled.
    pub fn input_ended(&mut self) {
        if matches!(self.phase, Phase::Open) {
            self.phase = Phase::InputEnded;
        }
    }

    /// The bytes for the backend. Call it again only after they are written, and then [`Relay::poll`].
    pub fn take_output(&mut self, now: Mono) -> Vec<u8> {
        self.backend.take_output(now)
    }

    /// The driver's work on the links.
    pub fn take_actions(&mut self) -> Vec<Action> {
        self.links.take_actions()
    }

    /// The unwritten bytes of a link.
    #[must_use]
    pub fn link_output(&self, link: LinkId) -> &[u8] {
        self.links.output(link)
    }

    /// Consumes the start of [`Relay::link_output`].
    pub fn link_wrote(&mut self, link: LinkId, count: usize) {
        self.links.wrote(link, count);
    }

    /// The most bytes that [`Relay::link_received`] takes now.
    #[must_use]
    pub fn link_room(&self, link: LinkId) -> usize {
        match self.links.owner(link) {
            Some((_, Role::Receiver)) => self.inbox.room(&self.links, link),
            Some((_, Role::Publisher | Role::Ending)) => READ_BYTES,
            None => 0,
        }
    }

    /// Takes the next bytes of a link.
    pub fn link_received(&mut self, now: Mono, link: LinkId, bytes: &[u8]) {
        let Some((tenant, Role::Receiver | Role::Publisher)) = self.links.owner(link) else { return };
        self.links.append(link, bytes);
        let is_receiver = self.members.link_of(tenant) == Some(link);
        while let Some(packet) = self.links.next_packet(link) {
            if is_receiver
                && packet.first().is_some_and(|first| first >> 4 == codec::PacketType::Publish as u8)
            {
                self.inbox.push(link, Received { packet, at: now });
                continue;
            }
            match links::decode(&packet) {
                Some(Packet::ConnAck(ack)) if ack.code.is_error() => {
                    return self.refused(now, link, ack.code);
                }
                Some(Packet::ConnAck(_)) if is_receiver => self.members.connected(tenant),
                Some(Packet::ConnAck(_) | Packet::UnsubAck(_)) => {}
                Some(Packet::PubAck(ack)) => self.publishes.acknowledged(link, ack.packet_id, ack.reason),
                Some(Packet::SubAck(ack)) => {
                    let is_granted = ack.codes.iter().all(|code| !Reason(*code).is_error());
                    if self.members.answered(now, tenant, ack.packet_id, is_granted) {
                        self.settled(tenant);
                    }
                }
                Some(Packet::Disconnect(disconnect)) => return self.refused(now, link, disconnect.reason),
                _ => return self.link_closed(now, link),
            }
        }
        if is_receiver {
            // A SUBACK may be behind the messages of a full link.
            self.is_delivering = self.is_delivering || self.inbox.room(&self.links, link) == 0;
            self.inbox.reserve(&mut self.links, link);
        }
    }

    /// Reports that a link could not be opened, or has ended.
    pub fn link_closed(&mut self, now: Mono, link: LinkId) {
        self.counts.link_failures +=
            u64::from(self.links.owner(link).is_some_and(|(_, role)| role != Role::Ending));
        self.drop_link(now, link);
    }

    fn refused(&mut self, now: Mono, link: LinkId, reason: Reason) {
        self.link_closed(now, link);
        if matches!(reason, Reason::SERVER_SHUTTING_DOWN | Reason::USE_ANOTHER_SERVER | Reason::SERVER_MOVED)
        {
            self.close(now, Violation::new(reason, "this node is leaving", ""));
        }
    }

    /// The tenant takes back the link's unacknowledged messages. The backend's PUBACKs for them are ignored.
    fn drop_link(&mut self, now: Mono, link: LinkId) {
        let Some((tenant, role)) = self.links.owner(link) else { return };
        self.links.close(link);
        match role {
            Role::Receiver => {
                self.discard_received(link);
                self.members.closed(now, tenant);
                self.settled(tenant);
            }
            Role::Publisher => self.publishes.closed(tenant),
            Role::Ending => {}
        }
    }

    fn discard_received(&mut self, link: LinkId) {
        self.trials.link_closed(link);
        self.dead_letters.link_closed(link);
        let is_qos_0 = |received: &&Received| received.packet.first().is_some_and(|first| first & 6 == 0);
        self.counts.dropped +=
            self.inbox.discard(&mut self.links, link).iter().filter(is_qos_0).count() as u64;
    }

    /// No SUBACK waits for this tenant any longer.
    fn settled(&mut self, tenant: TenantId) {
        for ack in &mut self.subacks {
            ack.awaited.remove(&tenant);
        }
    }

    /// Disconnects the backend, unless the relay is already closing.
    pub fn close(&mut self, now: Mono, cause: Violation) {
        if self.end().is_some() {
            return;
        }
        if cause.reason.is_error() {
            self.backend.disconnect(cause);
        }
        for link in self.links.ids() {
            self.discard_received(link);
        }
        self.links.end_all();
        self.phase = Phase::Closing { cause, until: now.after_millis(CLOSING_MS) };
    }

    /// Why the connection has ended. The reason is a success if the backend has left.
    #[must_use]
    pub const fn end(&self) -> Option<Violation> {
        match self.phase {
            Phase::Closing { cause, .. } => Some(cause),
            Phase::Open | Phase::InputEnded => None,
        }
    }

    /// Whether the connection and all links have ended.
    #[must_use]
    pub fn is_finished(&self) -> bool {
        self.end().is_some() && self.links.is_empty()
    }

    /// When [`Relay::poll`] must be called at the latest.
    #[must_use]
    pub const fn deadline(&self) -> Mono {
        self.check_at
    }

    /// Returns the counts, and resets them.
    pub fn take_counts(&mut self) -> Counts {
        core::mem::take(&mut self.counts)
    }

    /// The number of tenants in which a subscription of the backend is not in place.
    #[must_use]
    pub fn missing_tenants(&self) -> usize {
        self.members.missing()
    }

    /// Handles the backend's packets, sends it messages and checks the deadlines.
    pub fn poll(&mut self, now: Mono) {
        let is_check_due = now >= self.check_at;
        if is_check_due {
            self.check_at = now.after_millis(CHECK_INTERVAL_MS);
        }
        if let Phase::Closing { until, .. } = self.phase {
            if now >= until {
                for link in self.links.ids() {
                    self.links.close(link);
                }
            }
        } else if let Err(cause) = self.step(now, is_check_due) {
            // Otherwise this node ends the connection for a reason of its own.
            if cause.reason != Reason::SERVER_BUSY {
                let messages = self.backend.window.abandon(|_| true);
                self.trials.failed(&messages, false);
            }
            self.close(now, cause);
        }
    }

    fn step(&mut self, now: Mono, is_check_due: bool) -> Result<(), Violation> {
        if is_check_due {
            self.check_links(now)?;
        }
        let mut input = core::mem::take(&mut self.input);
        let handled = self.handle_input(now, &mut input);
        if !input.is_empty() {
            self.input = input;
        }
        handled?;
        if is_check_due {
            self.backend.check_keep_alive(now)?;
            self.check_acknowledgements(now)?;
            self.release_withheld(now);
            self.check_dead_letters(now);
        }
        while self.is_delivering && self.backend.has_room() {
            if !self.trials.is_isolating() && self.send_resend(now) {
                continue;
            }
            let Some((link, received)) = self.next_message(now) else { break };
            if !self.forward(now, link, &received) {
                self.postpone(link, received);
                break;
            }
        }
        Ok(())
    }

    fn awaits_tenants(&self) -> bool {
        self.publishes.is_full()
            || self.links.unwritten() >= MAX_UNWRITTEN_BYTES
            || self.subacks.len() >= MAX_PENDING_SUBACKS
    }

    fn handle_input(&mut self, now: Mono, input: &mut BytesMut) -> Result<(), Violation> {
        loop {
            let wanted = Wanted::of(&self.options, &self.subscriptions);
            let (usual, failures) = (self.options.settings.max_inflight_out, &self.trials.failures);
            // Failing messages can fill a tenant's window, and only a later one shows that the backend works.
            let window = |tenant| if failures.concern(tenant) { usual.saturating_mul(2) } else { usual };
            for tenant in self.members.open_queued(now, &mut self.links, &wanted, window, self.wants_origins)
            {
                self.settled(tenant);
            }
            self.acknowledge_publishes()?;
            if !self.subacks.is_empty() {
                self.acknowledge_subscriptions(now)?;
            }
            if self.awaits_tenants() {
                self.backend.excuse(now);
                return Ok(());
            }
            if self.backend.is_congested() {
                return Ok(());
            }
            let Some(frame) = codec::cut(input, self.options.settings.max_packet)? else {
                return if matches!(self.phase, Phase::InputEnded) { Err(BACKEND_LEFT) } else { Ok(()) };
            };
            let total = frame.total;
            self.handle(now, &codec::decode(&frame, self.backend.version())?)?;
            input.advance(total);
        }
    }

    fn check_links(&mut self, now: Mono) -> Result<(), Violation> {
        let wanted = Wanted::of(&self.options, &self.subscriptions);
        let mut failed =
            self.members.check(now, &mut self.links, &wanted, |link| self.inbox.is_waiting(link));
        failed.extend(self.links.stalled(now));
        failed.extend(self.publishes.overdue(now));
        for link in failed {
            self.link_closed(now, link);
        }
        if !self.members.is_cut_off() {
            self.connected_at = now;
        }
        if now > self.connected_at.after_millis(CUT_OFF_MS) {
            return Err(Violation::new(
                Reason::SERVER_BUSY,
                "this node cannot reach any of the service's tenants",
                "",
            ));
        }
        Ok(())
    }
}
