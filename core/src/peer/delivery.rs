//! What a group's leader and its members tell each other about a delivery, and its encoding in the released [`PeerMsg`].
//!
//! The field `delivery` has the number in its low 53 bits. The leader sets six flags above them, which the member
//! echoes, and the member adds four for the outcomes that [`Settled`] lacks. A [`Recall::Stalled`] names the session ID 0.
//! A [`Claim`] has a flag of its own, and a sequence in place of the number. Only a single node uses claims.

use super::{GroupRef, MemberRef, PeerMsg, Settled};
use crate::ids::SessionUid;
use crate::message::{Message, QoS};
use crate::store::position::{Partition, Seq};
use alloc::sync::Arc;

const ORDERED: u64 = 1 << 63;
const STARTS_RUN: u64 = 1 << 62;
const KEPT: u64 = 1 << 61;
const REFUSABLE: u64 = 1 << 60;
const REFUSED: u64 = 1 << 59;
const DENIED_TO_ALL: u64 = 1 << 58;
const CLAIMED: u64 = 1 << 57;
const CLAIM: u64 = 1 << 56;
const BOUNCES: u64 = 1 << 55;
const CONFIRMABLE: u64 = 1 << 54;
const COMPLETED: u64 = 1 << 53;
const NUMBER: u64 = COMPLETED - 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Order {
    /// The group is not ordered.
    Any,
    /// The member has settled all earlier deliveries of the group.
    StartsRun,
    ContinuesRun,
}

/// One assignment of a message to a member. It stays packed in memory, because every queued message has room for one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Delivery(u64);

crate::field::newtypes!(Delivery);

impl Delivery {
    /// Replaces a delivery that its session keeps after it has settled it. Leaders count from 1.
    pub const SETTLED: Delivery = Delivery(0);

    pub const fn new(number: u64, order: Order, is_refusable: bool) -> Delivery {
        let order = match order {
            Order::Any => 0,
            Order::StartsRun => ORDERED | STARTS_RUN,
            Order::ContinuesRun => ORDERED,
        };
        Delivery(number | order | if is_refusable { REFUSABLE } else { 0 })
    }

    pub const fn is_ordered(self) -> bool {
        self.0 & ORDERED != 0
    }

    pub const fn starts_run(self) -> bool {
        self.0 & STARTS_RUN != 0
    }

    /// Whether the leader takes the message back if the rules deny it to the member. Earlier releases do not.
    pub const fn is_refusable(self) -> bool {
        self.0 & REFUSABLE != 0
    }

    /// Asks for a [`Bounce`] if the rules deny the message to the member. Earlier releases drop it instead.
    pub const fn bouncing(self) -> Delivery {
        Delivery(self.0 | BOUNCES)
    }

    pub const fn bounces(self) -> bool {
        self.0 & BOUNCES != 0
    }

    /// Offers a [`PeerMsg::GroupStored`] in response to [`Outcome::Completed`]. Earlier releases know neither.
    pub const fn confirmable(self) -> Delivery {
        Delivery(self.0 | CONFIRMABLE)
    }

    pub const fn is_confirmable(self) -> bool {
        self.0 & CONFIRMABLE != 0
    }

    /// The outcome with which a member ends this delivery at QoS 2.
    pub const fn completion(self) -> Outcome {
        if self.is_confirmable() { Outcome::Completed } else { Outcome::Done }
    }

    pub const fn number(self) -> u64 {
        self.0 & NUMBER
    }

    /// Marks the response to a [`Claim`].
    pub const fn claimed(self) -> Delivery {
        Delivery(self.0 | CLAIMED)
    }

    pub const fn is_claimed(self) -> bool {
        self.0 & CLAIMED != 0
    }

    pub const fn without_order(self) -> Delivery {
        Delivery(self.0 & !ORDERED)
    }

    pub const fn encode(self) -> u64 {
        self.0
    }

    pub const fn decode(delivery: u64) -> Delivery {
        Delivery(delivery)
    }
}

/// How a delivery ended. The successor of [`Settled`], which describes the variants of the same name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Done,
    /// Done, and the leader has to store that at once and confirm it.
    Completed,
    /// The member's session has yet to complete this ordered delivery, possibly on another node.
    Kept,
    Returned,
    /// Returned, because the rules deny the message to the member.
    Refused {
        is_denied_to_all: bool,
    },
    Unsure,
}

impl Outcome {
    pub const fn encode(self, group: GroupRef, delivery: Delivery, member: MemberRef) -> PeerMsg {
        let (outcome, flags) = match self {
            Outcome::Done => (Settled::Done, 0),
            Outcome::Completed => (Settled::Done, COMPLETED),
            Outcome::Kept => (Settled::Done, KEPT),
            Outcome::Returned => (Settled::Returned, 0),
            Outcome::Refused { is_denied_to_all: false } => (Settled::Returned, REFUSED),
            Outcome::Refused { is_denied_to_all: true } => (Settled::Returned, REFUSED | DENIED_TO_ALL),
            Outcome::Unsure => (Settled::Unsure, 0),
        };
        PeerMsg::GroupSettled { group, delivery: delivery.0 | flags, member, outcome }
    }

    /// The number and outcome of a delivery, from the fields of a [`PeerMsg::GroupSettled`].
    pub const fn decode(delivery: u64, outcome: Settled) -> (u64, Outcome) {
        let outcome = match outcome {
            Settled::Done if delivery & COMPLETED != 0 => Outcome::Completed,
            Settled::Done if delivery & KEPT == 0 => Outcome::Done,
            Settled::Done => Outcome::Kept,
            Settled::Returned if delivery & REFUSED == 0 => Outcome::Returned,
            Settled::Returned => Outcome::Refused { is_denied_to_all: delivery & DENIED_TO_ALL != 0 },
            Settled::Unsure => Outcome::Unsure,
        };
        (delivery & NUMBER, outcome)
    }
}

/// A refused QoS 0 delivery. The leader has kept no copy, so the member sends the [`PeerMsg::GroupDeliver`] back.
#[derive(Debug)]
pub(crate) struct Bounce {
    pub message: Arc<Message>,
    pub pos: Option<(Partition, Seq)>,
    pub is_denied_to_all: bool,
}

impl Bounce {
    pub fn encode(self, group: GroupRef, member: MemberRef) -> PeerMsg {
        let Bounce { message, pos, is_denied_to_all } = self;
        let delivery = if is_denied_to_all { REFUSED | DENIED_TO_ALL } else { REFUSED };
        PeerMsg::GroupDeliver { group, delivery, member, message, seq: pos, qos: QoS::AtMostOnce }
    }

    /// `None` if the [`PeerMsg::GroupDeliver`] is from a leader.
    pub fn decode(delivery: u64, message: &Arc<Message>, pos: Option<(Partition, Seq)>) -> Option<Bounce> {
        if delivery & REFUSED == 0 {
            return None;
        }
        Some(Bounce { message: Arc::clone(message), pos, is_denied_to_all: delivery & DENIED_TO_ALL != 0 })
    }
}

/// A restored member's report that it has this message in flight at QoS 1.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Claim(pub Seq);

impl Claim {
    pub const fn encode(self, group: GroupRef, member: MemberRef) -> PeerMsg {
        PeerMsg::GroupSettled { group, delivery: self.0.0 | CLAIM, member, outcome: Settled::Done }
    }

    /// `None` if the [`PeerMsg::GroupSettled`] holds an [`Outcome`].
    pub const fn decode(delivery: u64) -> Option<Claim> {
        if delivery & CLAIM == 0 { None } else { Some(Claim(Seq(delivery & NUMBER))) }
    }
}

/// Why a leader wants a member's unacknowledged QoS 1 messages back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Recall {
    /// A connected member ignores this.
    Offline,
    /// It acknowledges nothing, and is disconnected first.
    Stalled,
}

impl Recall {
    pub fn encode(self, group: GroupRef, member: MemberRef) -> PeerMsg {
        let uid = if self == Recall::Stalled { SessionUid(0) } else { member.uid };
        PeerMsg::GroupRecall { group, member: MemberRef { uid, ..member } }
    }

    pub fn decode(member: MemberRef) -> Recall {
        if member.uid == SessionUid(0) { Recall::Stalled } else { Recall::Offline }
    }
}
