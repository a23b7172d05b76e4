//! What the delivery tracker knows about one session: its connection, its subscriptions and the messages that it
//! received.

use crate::facts::Uid;
use crate::subscription::{SubFacts, inner};
use mast_core::topic::naive::naive_matches;
use std::collections::BTreeMap;

/// The answer to a question that the facts may not decide, such as whether a session exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Known {
    /// Certainly false.
    No,
    /// Certainly true.
    Yes,
    /// The facts allow both.
    Maybe,
}

/// How many times a session received one publication, by kind of delivery.
#[derive(Clone, Copy, Debug, Default)]
pub struct Received {
    /// Deliveries without the RETAIN flag.
    pub plain: u32,
    /// Deliveries with the RETAIN flag.
    pub retained: u32,
    /// Deliveries at QoS 2.
    pub qos2: u32,
    /// Deliveries at QoS 0.
    pub qos0: u32,
    /// QoS 2 retransmissions that arrived after the client had discarded its state. They are not counted above.
    pub forgotten: u32,
}

/// Whether a connection that the client abandoned may still own the session. That happens when its CONNECT is delayed,
/// and the server accepts it after the CONNECT of a newer connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AbandonedOwner {
    /// No abandoned connection owns it.
    No,
    /// An abandoned connection took it over after the latest CONNECT was sent.
    Now,
    /// An abandoned connection took it over before the pending CONNECT, which will take it back.
    Before,
}

/// One incarnation of a client's session. An incarnation lasts from one creation of the session to the next.
#[derive(Clone, Debug)]
pub struct SessionFacts {
    /// Increases each time that the session is created.
    pub incarnation: u32,
    /// Whether the session exists on the server.
    pub alive: Known,
    /// The session was resumed from an unknown state, so its subscriptions are unknown.
    pub subscriptions_unknown: bool,
    /// Its client is connected (CONNACK seen).
    pub online: bool,
    /// Number of the current connection.
    pub link: Option<usize>,
    /// Subscriptions by filter as sent.
    pub subs: BTreeMap<String, SubFacts>,
    /// Every non-shared filter subscribed in this incarnation, with repeats. It bounds the number of retained copies.
    pub subscribes: Vec<String>,
    /// The distinct shared filters subscribed in this incarnation.
    pub ever_shared: Vec<String>,
    /// Delivery counts by publication.
    pub received: BTreeMap<Uid, Received>,
    /// When the client last connected or lost its connection, µs.
    pub changed_at: u64,
    /// The client was offline at some time in this incarnation.
    pub was_offline: bool,
    /// When the last connection ended (µs), and whether the server must have noticed promptly.
    pub left: Option<(u64, bool)>,
    /// The Session Present flag that the last CONNACK was required to have.
    pub expected_present: Known,
    /// Subscription identifiers that were replaced in this incarnation.
    pub changed_ids: Vec<u32>,
    /// Filters unsubscribed in this incarnation. Messages already queued for them may still arrive.
    pub former: Vec<String>,

    /// Highest QoS ever requested for each filter in this incarnation.
    pub ever_qos: BTreeMap<String, u8>,
    /// When this incarnation began, µs.
    pub began_at: u64,
    /// The effective Session Expiry Interval, seconds.
    pub expiry: u32,
    /// The authenticator refused the current connection attempt.
    pub(crate) auth_refused: bool,
    /// When its last CONNECT was sent, µs.
    pub(crate) asked_at: u64,
    /// Clean Start of the last CONNECT.
    pub(crate) connect_clean: bool,
    /// Session Expiry Interval of the last CONNECT, seconds.
    pub(crate) connect_expiry: u32,
    /// Whether an abandoned connection took the session over and may still own it.
    pub(crate) abandoned_owner: AbandonedOwner,
    /// The client discarded its session state for a Clean Start CONNECT that has not been accepted. The server may
    /// still have the session, and resend QoS 2 messages that the client no longer recognizes.
    pub(crate) discarded_state: bool,
    /// Unacknowledged SUBSCRIBE and UNSUBSCRIBE packets by packet ID: the filters, true for SUBSCRIBE, and the send
    /// order.
    pub(crate) pending: BTreeMap<u16, (Vec<String>, bool, u64)>,
    /// Counter that gives the send order in `pending`.
    pub(crate) sent: u64,
}

impl SessionFacts {
    pub(crate) fn new() -> SessionFacts {
        SessionFacts {
            incarnation: 0,
            alive: Known::No,
            subscriptions_unknown: false,
            online: false,
            link: None,
            subs: BTreeMap::new(),
            subscribes: Vec::new(),
            ever_shared: Vec::new(),
            received: BTreeMap::new(),
            changed_at: 0,
            was_offline: false,
            left: None,
            expected_present: Known::Maybe,
            changed_ids: Vec::new(),
            former: Vec::new(),

            ever_qos: BTreeMap::new(),
            began_at: 0,
            expiry: 0,
            auth_refused: false,
            asked_at: 0,
            connect_clean: false,
            connect_expiry: 0,
            abandoned_owner: AbandonedOwner::No,
            discarded_state: false,
            pending: BTreeMap::new(),
            sent: 0,
        }
    }

    /// Starts a new incarnation, keeping only the state of the current connection attempt.
    pub(crate) fn begin(&mut self, subscriptions_unknown: bool, now: u64) {
        let incarnation = self.incarnation + 1;
        let (link, connect_clean, connect_expiry) = (self.link, self.connect_clean, self.connect_expiry);
        let abandoned_owner = self.abandoned_owner;
        *self = SessionFacts {
            incarnation,
            link,
            connect_clean,
            connect_expiry,
            abandoned_owner,
            subscriptions_unknown,
            changed_at: now,
            began_at: now,
            ..SessionFacts::new()
        };
        self.alive = Known::Yes;
    }

    /// Maximum copies of one live message: one for all non-shared subscriptions, and one for each shared group.
    #[must_use]
    pub fn copies(&self, topic: &str) -> u32 {
        let plain = self.subscribes.iter().any(|f| naive_matches(f, topic));
        let groups = self.ever_shared.iter().filter(|f| naive_matches(inner(f), topic)).count() as u32;
        (u32::from(plain) + groups).max(1)
    }

    /// Whether any shared subscription of this incarnation matches `topic`.
    #[must_use]
    pub fn has_shared(&self, topic: &str) -> bool {
        self.ever_shared.iter().any(|f| naive_matches(inner(f), topic))
    }

    /// Number of subscribe requests in this incarnation that may have delivered a retained message on `topic`.
    #[must_use]
    pub fn subscribes_matching(&self, topic: &str) -> usize {
        self.subscribes.iter().filter(|f| naive_matches(f, topic)).count()
    }
}
