//! Connecting and disconnecting: who may claim a session, and how it gains and loses its connection.

use super::Session;
use crate::authz::Principal;
use crate::conn::disconnected::Disconnected;
use crate::identity::Claims;
use crate::ids::ConnId;
use crate::session::maybe_sent::MaybeSent;
use crate::session::will::Will;
use crate::session::{ExpiryClock, OfflinePeriod};
use crate::store::position::{Position, Seq};
use crate::tenant::registry::Registry;
use crate::time::Now;
use crate::timeline::Downtime;
use alloc::boxed::Box;

/// What an accepted CONNECT sets in its session.
pub(crate) struct Login {
    pub conn: ConnId,
    /// In a cluster, the position of the CONNECT in the store's order. It decides which of two CONNECTs with
    /// the same client ID is the later one.
    pub arrival: Seq,
    /// The epoch of the session that this CONNECT resumes or replaces; 0 if there was none.
    pub previous_epoch: u64,
    pub expiry_secs: u32,
    /// The size of the delivery window.
    pub window: u16,
    pub claims: Claims,
    pub permissions: Option<Box<Principal>>,
    pub will: Option<Box<Will>>,
}

impl Session {
    pub fn has_listed_owner(&self) -> bool {
        self.has_listed_owner
    }

    pub fn set_owner(&mut self, principal: Option<&str>, is_listed: bool) {
        self.has_listed_owner = is_listed;
        if self.principal() != principal {
            self.principal = principal.map(Box::from);
        }
    }

    pub fn note_deleted_user(&mut self) {
        self.claims = core::mem::take(&mut self.claims).with_deleted_user(true);
    }

    /// Whether it is the session of this enrolled device, and not of an earlier holder of its name or client ID.
    pub fn is_of_device(&self, principal: Option<&str>, claims: &Claims) -> bool {
        // An earlier release marked a device's session only if the device had logged in with its code.
        let is_of_other_user =
            claims.is_enrollment() && !self.claims.is_enrollment() && self.claims.enrolled().is_none();
        self.principal() == principal && !self.claims.has_deleted_user() && !is_of_other_user
    }

    /// Whether `principal` owns the session (MQTT 5, 5.4.2). An imported session may have no owner yet.
    pub fn may_be_claimed_for(&self, principal: Option<&str>) -> bool {
        self.claims.is_unowned() || self.principal() == principal
    }

    /// Gives the session to a connection whose CONNACK has yet to be sent. Returns the previous will, which is never sent
    /// if its delay is still running [MQTT-3.1.3-9].
    pub fn attach(&mut self, login: Login) -> Option<Box<Will>> {
        debug_assert!(self.conn.is_none() && !self.busy, "the previous connection and its write have ended");
        self.conn = Some(login.conn);
        self.away = None;
        self.redirected = false;
        self.epoch = self.epoch.max(login.previous_epoch) + 1;
        self.expiry_secs = login.expiry_secs;
        self.persistent |= login.expiry_secs > 0;
        self.claims = login.claims;
        self.set_permissions(login.permissions);
        self.window.set_size(login.window);
        if login.arrival > self.stored.since() {
            self.stored.connected_at(login.arrival);
        }
        core::mem::replace(&mut self.will, login.will)
    }

    /// Separates the session from its connection, if it has one, and starts the offline period unless that is running.
    pub fn detach(&mut self, now: Now) {
        self.conn = None;
        self.away.get_or_insert_with(|| Box::new(OfflinePeriod::begin(now)));
    }

    /// Prepares the deliveries of a detached session for a later connection. Returns the number of QoS 0 messages that are
    /// lost. `head` is the log position offered to all sessions.
    pub fn suspend_deliveries(&mut self, head: &Position) -> u64 {
        debug_assert!(self.conn.is_none());
        let unsent = self.feed.drop_qos0_backlog() as u64;
        if !self.feed.is_behind() && self.feed.pending().is_empty() && self.replays.iter().next().is_none() {
            // Whatever is still unacknowledged is in the window now.
            self.maybe_sent = MaybeSent::default();
        }
        self.end_downgrades(head);
        self.replays.park();
        self.window.mark_all_unsent();
        self.window.free_if_empty();
        self.feed.cancel_read();
        self.feed.forget_oversized();
        self.reloading = false;
        self.scans = 0;
        unsent + self.feed.rewind(head)
    }

    /// Stops a connector's deliveries, and frees the messages after the packet ID `last_kept` that the log can supply
    /// again.
    pub fn close_window(&mut self, last_kept: u16, head: &Position) {
        if core::mem::take(&mut self.reloading) {
            self.feed.cancel_read();
        }
        self.window.close(last_kept);
        self.feed.return_to_log(head);
    }

    pub fn open_window(&mut self, size: u16) {
        debug_assert!(size > 0);
        self.window.set_size(size);
    }

    /// Rolls back a CONNECT that could not be stored. `will` is the one from before it.
    pub fn cancel_connect(&mut self, will: Option<Box<Will>>, now: Now) {
        self.detach(now);
        self.will = will;
    }

    pub const fn record_disconnect(&mut self, how: Disconnected) {
        self.last_disconnect = Some(how);
    }

    /// Lowers or raises the Session Expiry Interval. An interval of 0 cannot be raised.
    pub fn set_expiry(&mut self, secs: u32) {
        debug_assert!(self.expiry_secs > 0 || secs == 0);
        self.expiry_secs = secs;
    }

    pub const fn set_expiry_clock(&mut self, clock: ExpiryClock) {
        self.expiry_clock = clock;
    }

    /// The seconds that it may stay offline: its expiry interval, and the downtime so far that does not count toward it.
    pub fn lifetime_secs(&self, downtime: &Downtime, registry: &Registry, now: Now) -> u32 {
        let excluded_ms = match (self.expiry_clock, self.away()) {
            (ExpiryClock::Uptime, Some(away)) if self.expiry_secs > 0 => {
                let tenant = registry.name(self.mount.tenant()).unwrap_or_default();
                downtime.of_tenant(tenant).millis_between(away.since, now.wall)
            }
            (ExpiryClock::Uptime | ExpiryClock::Elapsed, _) => 0,
        };
        self.expiry_secs.saturating_add(u32::try_from(excluded_ms.div_ceil(1000)).unwrap_or(u32::MAX))
    }

    /// Whether the session remains after its connection has ended.
    pub const fn outlives_connection(&self) -> bool {
        self.persistent && self.expiry_secs > 0
    }

    /// Records that the client is being sent to another node.
    pub fn redirect(&mut self) {
        debug_assert!(self.conn.is_some());
        self.redirected = true;
    }
}
