//! One subscription of a session: its options, where in the message log it starts, and whether the store has
//! confirmed it.

use crate::codec::SubOptions;
use crate::message::QoS;
use crate::peer::GroupRef;
use crate::session::downgrade::Downgrade;
use crate::session::record::FilterRecord;
use crate::store::position::{Partition, Position, Seq};
use crate::store::read::LogEntry;
use alloc::boxed::Box;

/// One subscription of a session. Its options and start are fixed; a SUBSCRIBE that changes them replaces it.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Subscription {
    /// Boxed because a session's map allocates room for eleven values at once, and most sessions have one or two.
    state: Box<State>,
}

#[derive(Clone, Debug, PartialEq)]
struct State {
    options: SubOptions,
    /// Subscription Identifier; 0 = none.
    id: u32,
    /// Log position at which the subscription starts. Messages up to here predate it.
    start: Position,
    /// Log position at which No Local was turned off. The client's own messages up to here are still
    /// excluded.
    own_from: Option<Box<Position>>,
    /// Set while it is owed messages from before it was lowered to QoS 0.
    downgrade: Option<Box<Downgrade>>,
    /// Set for a `$share` filter once the group's leader has responded.
    group: Option<GroupRef>,
    /// For a replay of a stream: the session has accepted its messages up to here.
    received: Option<Box<Position>>,
    /// Identifies the SUBSCRIBE that last changed it, so that a late failure of an earlier one is ignored.
    serial: u64,
    /// It has had every delivery of its ordered group since one that started a new run.
    is_in_order: bool,
    /// It has been granted at least once, so a failed change does not remove it.
    confirmed: bool,
    /// The store is known to hold it with its current options and identifier.
    is_saved: bool,
    /// The commit of an UNSUBSCRIBE for it is in flight.
    leaving: bool,
    /// The session's permissions would have refused it when they were last checked.
    is_denied: bool,
    /// A write of it timed out, so the store may hold it even though it was not granted.
    doubtful: bool,
}

crate::field::fields! {
    Subscription { state }
    State { options, id, start, own_from, downgrade, group, received, serial, is_in_order, confirmed, is_saved, leaving, is_denied, doubtful }
}

impl Subscription {
    /// A subscription from a SUBSCRIBE at log position `head`. It continues where the `existing` one for the same filter is
    /// [MQTT-3.8.4-3]. Unless the session is `stored`, it is confirmed at once.
    pub fn new(
        options: SubOptions,
        id: u32,
        serial: u64,
        head: &Position,
        existing: Option<&Subscription>,
        stored: bool,
    ) -> Subscription {
        let start = existing.and_then(Subscription::durable_start).unwrap_or(head).clone();
        let downgrade = match existing {
            Some(e) if options.qos == QoS::AtMostOnce && e.is_durable() => {
                Some(Box::new(Downgrade::new(e.state.options.qos, head)))
            }
            Some(e) if options.qos == QoS::AtMostOnce => e.state.downgrade.clone(),
            Some(_) | None => None,
        };
        let own_from = match existing {
            Some(e) if e.state.options.no_local && !options.no_local => Some(Box::new(head.clone())),
            Some(e) => e.state.own_from.clone(),
            None => None,
        };
        let state = State {
            options,
            id,
            start,
            own_from,
            downgrade,
            group: existing.and_then(|e| e.state.group),
            received: existing.and_then(|e| e.state.received.clone()),
            serial,
            is_in_order: existing.map(|e| e.state.is_in_order).unwrap_or_default(),
            confirmed: !stored || existing.is_some_and(|e| e.state.confirmed),
            is_saved: existing
                .is_some_and(|e| e.state.is_saved && e.state.options == options && e.state.id == id),
            leaving: false,
            is_denied: Default::default(),
            doubtful: existing.is_some_and(|e| e.state.doubtful),
        };
        Subscription { state: Box::new(state) }
    }

    pub fn restored(record: FilterRecord) -> Subscription {
        let FilterRecord { options, id, start, own_from, downgrade, .. } = record;
        let downgrade = downgrade.map(Box::new);
        let state = State {
            options,
            id,
            start,
            own_from,
            downgrade,
            group: None,
            received: None,
            serial: 0,
            is_in_order: Default::default(),
            confirmed: true,
            is_saved: true,
            leaving: false,
            is_denied: Default::default(),
            doubtful: false,
        };
        Subscription { state: Box::new(state) }
    }

    /// The stored form of the subscription. `replay` is the number of its retained
    /// replay or 0, and `written` is the current end of the log if that is partitioned.
    pub fn to_record(&self, replay: u64, written: Option<Position>) -> FilterRecord {
        let start = self.state.start.clone();
        let own_from = self.state.own_from.clone();
        let downgrade = self.downgrade().cloned();
        FilterRecord {
            options: self.state.options,
            id: self.state.id,
            start,
            replay,
            downgrade,
            own_from,
            written,
        }
    }

    pub const fn options(&self) -> SubOptions {
        self.state.options
    }

    pub const fn id(&self) -> u32 {
        self.state.id
    }

    pub const fn start(&self) -> &Position {
        &self.state.start
    }

    pub const fn group(&self) -> Option<GroupRef> {
        self.state.group
    }

    pub const fn serial(&self) -> u64 {
        self.state.serial
    }

    pub const fn is_confirmed(&self) -> bool {
        self.state.confirmed
    }

    pub fn is_saved(&self) -> bool {
        self.state.is_saved
    }

    pub const fn is_leaving(&self) -> bool {
        self.state.leaving
    }

    pub fn is_denied(&self) -> bool {
        self.state.is_denied
    }

    pub fn set_denied(&mut self, is_denied: bool) {
        self.state.is_denied = is_denied;
    }

    pub const fn is_doubtful(&self) -> bool {
        self.state.doubtful
    }

    pub fn own_from(&self) -> Option<&Position> {
        self.state.own_from.as_deref()
    }

    /// Whether its messages are queued while the session is offline.
    pub fn is_durable(&self) -> bool {
        self.state.options.qos > QoS::AtMostOnce
    }

    /// The position after which log reads include its messages; `None` if it is owed none.
    pub fn durable_start(&self) -> Option<&Position> {
        (self.is_durable() || self.state.downgrade.is_some()).then_some(&self.state.start)
    }

    pub fn downgrade(&self) -> Option<&Downgrade> {
        self.state.downgrade.as_deref()
    }

    /// Its QoS for the logged message at this position.
    pub fn qos_at(&self, pos: (Partition, Seq)) -> QoS {
        self.downgrade().map_or(self.state.options.qos, |downgrade| downgrade.qos_at(pos))
    }

    /// Whether it excludes the client's own logged message at this position.
    pub fn is_no_local_at(&self, pos: (Partition, Seq)) -> bool {
        let (partition, seq) = pos;
        self.state.options.no_local || self.own_from().is_some_and(|from| from.covers(partition, seq))
    }

    /// Whether a matching log entry is part of its backlog. `is_own` says that its session has published the message.
    pub fn is_owed(&self, entry: &LogEntry, is_own: bool) -> bool {
        let (partition, seq) = entry.seq.located();
        let has_started = entry.spilled || !self.start().covers(partition, seq);
        let is_excluded = is_own && self.is_no_local_at((partition, seq));
        has_started && !is_excluded && self.qos_at((partition, seq)) > QoS::AtMostOnce
    }

    /// Ends a downgrade if the session has finished the log up to its end. Returns true if it did.
    pub fn end_downgrade(&mut self, finished: &Position) -> bool {
        self.state.downgrade.take_if(|downgrade| finished.covers_all(downgrade.until())).is_some()
    }

    /// Records that the SUBSCRIBE with this serial number has been stored.
    pub fn confirm(&mut self, serial: u64) {
        self.state.is_saved |= serial == self.state.serial && !self.state.leaving;
        self.state.confirmed = true;
    }

    /// Records that the store may hold it although no write was confirmed.
    pub const fn mark_doubtful(&mut self) {
        self.state.doubtful = true;
    }

    pub fn join_group(&mut self, group: GroupRef) {
        self.state.group = Some(group);
        self.interrupt_order();
    }

    pub fn received(&self) -> Option<&Position> {
        self.state.received.as_deref()
    }

    /// Advances a replay to a message. Returns false if it was there already.
    pub fn receive(&mut self, pos: (Partition, Seq)) -> bool {
        let (partition, seq) = pos;
        let received = self.state.received.get_or_insert_default();
        let is_new = !received.covers(partition, seq);
        received.raise(partition, seq);
        is_new
    }

    /// Records that a queued message went back to the group.
    pub fn give_back(&mut self, at: Option<(Partition, Seq)>) {
        self.interrupt_order();
        if let Some((received, (partition, seq))) = self.state.received.as_mut().zip(at) {
            received.lower(partition, Seq(seq.0 - 1));
        }
    }

    /// Records that deliveries may have been returned or lost, so that later ones would overtake them.
    pub fn interrupt_order(&mut self) {
        self.state.is_in_order = false;
    }

    /// Whether a delivery of its ordered group may be accepted. With `starts_run`, no earlier one is unsettled.
    pub fn continues_order(&mut self, starts_run: bool) -> bool {
        self.state.is_in_order |= starts_run;
        self.state.is_in_order
    }

    /// Forgets the group's location, without telling its leader.
    pub const fn forget_group(&mut self) -> Option<GroupRef> {
        self.state.group.take()
    }

    /// Records that an UNSUBSCRIBE is being stored. Returns the serial number of the SUBSCRIBE that it ends.
    pub fn begin_leaving(&mut self) -> u64 {
        self.state.is_saved = false;
        self.state.leaving = true;
        self.state.serial
    }

    /// Records that the UNSUBSCRIBE failed.
    pub const fn cancel_leaving(&mut self) {
        self.state.leaving = false;
    }
}
