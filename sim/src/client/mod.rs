//! A model client. It speaks MQTT 3.1.1 or 5 through mast's codec, implements the client state machines of the
//! specification, and records facts for the oracles. Its session state outlives its connections.

mod exchange;
pub mod raw;
pub mod receive;
pub mod send;

pub use self::exchange::{AuthStart, AuthViolation, Exchange, METHOD};
use crate::facts::{Fact, Publication, Uid};
use crate::oracles::Oracles;
use crate::oracles::foreign::IndependentDecoder;
use crate::oracles::wire::ProtocolChecker;
use crate::scenario::{ClientSpec, FilterSpec};
use crate::tracker::DeliveryTracker;
use mast_core::codec::Version;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Progress of an outgoing QoS 1 or 2 publish.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OutStage {
    /// PUBLISH sent.
    Sent,
    /// PUBREC received, PUBREL sent.
    Released,
}

/// An outgoing QoS 1 or 2 publish that is in flight.
#[derive(Clone, Debug)]
pub struct OutPublish {
    /// Its packet id.
    pub packet_id: u16,
    /// The publication that it carries.
    pub uid: Uid,
    /// Progress of its acknowledgement flow.
    pub stage: OutStage,
    /// Payload padding, bytes.
    pub pad: usize,
}

/// A publish that waits for a connection, or for room within the server's Receive Maximum.
#[derive(Clone, Debug)]
pub struct Queued {
    /// The publication to send.
    pub uid: Uid,
    /// Payload padding, bytes.
    pub pad: usize,
    /// Whether to use a topic alias.
    pub alias: bool,
}

/// An acknowledgement that the client may delay, with its packet ID.
#[derive(Clone, Copy, Debug)]
#[expect(missing_docs, reason = "named after the packets")]
pub enum DelayedAck {
    PubAck(u16),
    PubRec(u16),
    PubComp(u16),
}

/// The client's state for one connection.
#[derive(Debug)]
pub struct Wire {
    /// Number of the connection.
    pub link: usize,
    /// A successful CONNACK has arrived.
    pub online: bool,
    /// Received bytes of an incomplete packet.
    pub buf: Vec<u8>,
    /// Checks the packets in both directions against the protocol rules.
    pub judge: ProtocolChecker,
    /// A third-party decoder that also reads the received bytes, if the run enables it.
    pub foreign: Option<IndependentDecoder>,
    /// Topic aliases that the server set.
    pub aliases_in: BTreeMap<u16, String>,
    /// Topic aliases that the client set.
    pub aliases_out: BTreeMap<String, u16>,
    /// The server's Topic Alias Maximum.
    pub alias_maximum: u16,
    /// The server's Receive Maximum.
    pub receive_maximum: u16,
    /// Enhanced authentication, if the connection began with it.
    pub exchange: Option<Exchange>,
}

/// The context of a call into a client: the run's shared state, and the call's results.
pub struct Ctx<'a> {
    /// Facts so far, with their times in µs.
    pub facts: &'a mut Vec<(u64, Fact)>,
    /// The oracles, which check each fact.
    pub judges: &'a mut Oracles,
    /// The delivery tracker, which also holds all publications.
    pub tracker: &'a mut DeliveryTracker,
    /// Bytes to send to the server.
    pub out: Vec<u8>,
    /// The protocol violation that the call detected, if any.
    pub broken: Option<String>,
    /// The client must close the connection, because the server sent DISCONNECT or refused the CONNECT.
    pub close: bool,
}

impl Ctx<'_> {
    /// Records a fact, and passes it to the delivery tracker and then to the oracles.
    pub fn note(&mut self, fact: Fact) {
        self.tracker.take(&fact);
        self.judges.take(&fact, self.tracker);
        self.facts.push((self.tracker.now, fact));
    }
}

/// A model MQTT client. It performs no I/O; the caller moves its bytes.
#[derive(Debug)]
pub struct Client {
    /// Its index in the scenario's list of clients.
    pub index: usize,
    /// Its configuration.
    pub spec: ClientSpec,
    /// The current connection.
    pub wire: Option<Wire>,
    /// Outgoing publishes in flight, in send order.
    pub out: Vec<OutPublish>,
    /// Publishes that have not been sent yet.
    pub queue: VecDeque<Queued>,
    /// Packet IDs of received QoS 2 messages that await PUBREL.
    pub inbound: BTreeSet<u16>,
    /// Acknowledgements delayed by `acks_paused_until`, in order.
    pub held: Vec<DelayedAck>,
    /// The client sends no acknowledgements until this time, µs.
    pub acks_paused_until: u64,
    /// The client does not read from its socket until this time, µs.
    pub reading_paused_until: u64,
    /// Number of filters in each unacknowledged SUBSCRIBE and UNSUBSCRIBE, by packet ID.
    pub pending: BTreeMap<u16, usize>,
    /// The last sequence number used for each topic and QoS.
    pub numbers: BTreeMap<(String, u8), u32>,
    /// The client has disconnected permanently.
    pub gone: bool,
    /// It discarded unfinished publishes for a Clean Start that the server may never have seen.
    has_forgotten_ids: bool,
    /// The server's limit on those packet IDs has closed a connection. Only a Clean Start frees them [MQTT-3.2.2-4].
    must_start_clean: bool,
    /// Additional state of a client with the role [`Stranger`](crate::scenario::Role::Stranger).
    pub raw: raw::RawState,
    /// Whether a third-party decoder also reads everything that the client receives.
    pub foreign: bool,
    next_id: u16,
}

impl Client {
    /// Creates a client that has never connected.
    #[must_use]
    pub fn new(index: usize, spec: ClientSpec, foreign: bool) -> Client {
        Client {
            index,
            spec,
            wire: None,
            out: Vec::new(),
            queue: VecDeque::new(),
            inbound: BTreeSet::new(),
            held: Vec::new(),
            acks_paused_until: 0,
            reading_paused_until: 0,
            pending: BTreeMap::new(),
            numbers: BTreeMap::new(),
            gone: false,
            has_forgotten_ids: false,
            must_start_clean: false,
            raw: raw::RawState::default(),
            foreign,
            next_id: 1,
        }
    }

    /// Its protocol version.
    #[must_use]
    pub fn version(&self) -> Version {
        if self.spec.v5 { Version::V5 } else { Version::V311 }
    }

    /// Whether the client has a connection with a successful CONNACK.
    #[must_use]
    pub fn online(&self) -> bool {
        self.wire.as_ref().is_some_and(|w| w.online)
    }

    /// Whether the client has no unfinished publishes, subscription requests or acknowledgements.
    #[must_use]
    pub fn idle(&self) -> bool {
        self.out.is_empty() && self.queue.is_empty() && self.pending.is_empty() && self.held.is_empty()
    }

    /// Discards the state of the current connection. Session state is kept.
    pub fn lost(&mut self) {
        self.wire = None;
        self.held.clear();
        self.pending.clear();
    }

    /// Allocates a packet ID that is not in use.
    fn next_packet_id(&mut self) -> u16 {
        loop {
            let id = self.next_id;
            self.next_id = if id == u16::MAX { 1 } else { id + 1 };
            if !self.out.iter().any(|o| o.packet_id == id) && !self.pending.contains_key(&id) {
                return id;
            }
        }
    }

    /// Registers a new publication with the delivery tracker, without sending it.
    pub fn publication(
        &mut self,
        tracker: &mut DeliveryTracker,
        topic: &str,
        qos: u8,
        retain: bool,
        will: bool,
    ) -> Uid {
        let seq = self.numbers.entry((topic.to_owned(), qos)).or_default();
        if !will {
            *seq += 1;
        }
        let uid = tracker.publications.len() as Uid;
        tracker.publications.push(Publication {
            uid,
            client: self.index,
            tenant: self.spec.tenant,
            topic: topic.to_owned(),
            qos,
            retain,
            seq: *seq,
            expiry_secs: 0,
            size: 0,
            clear: false,
            will,
            delay_secs: 0,
            publish_delay_secs: 0,
            sent_at: None,
            link: None,
            acked_at: None,
            refused: false,
            sends: 0,
            doubtful: false,
            forgotten: false,
            inheritable: false,
        });
        uid
    }
}

/// The filter strings, without their options.
#[must_use]
pub fn names(filters: &[FilterSpec]) -> Vec<String> {
    filters.iter().map(|f| f.filter.clone()).collect()
}
