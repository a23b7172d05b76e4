//! Runs the simulator's model clients and oracles over connections that the caller provides, as turmoil and chaos tests
//! do, instead of those of [`crate::world`].
//!
//! A model client is an MQTT client without I/O: the caller moves its bytes and supplies the time. Whatever it sends or
//! receives is recorded as a fact. Each fact updates the delivery tracker (`tracker`) and is then checked by the oracles
//! (`judges`). Callers name the harness `book`.

use crate::client::{Client, Ctx};
use crate::facts::{End, Fact, Uid};
use crate::oracles::{FinalState, Oracles};
use crate::scenario::{ClientSpec, Role};
use crate::tracker::DeliveryTracker;
use mast_core::sys::DROPS;
use std::collections::BTreeMap;

/// Number of recent facts that a failure report shows.
const TAIL_FACTS: usize = 60;

/// Runs model clients, records their facts and checks each fact against the oracles.
#[expect(missing_debug_implementations, reason = "the oracles do not implement Debug; use `tail`")]
pub struct ClientHarness {
    /// The model clients, by index.
    pub clients: Vec<Client>,
    /// All facts so far, with their times in µs.
    pub facts: Vec<(u64, Fact)>,
    /// The delivery tracker, which derives the expected broker state from the facts.
    pub tracker: DeliveryTracker,
    /// The oracles, which check each fact as it is recorded.
    pub judges: Oracles,
    /// The first protocol violation by the broker that a client detected.
    wire_violation: Option<String>,
    next_link: usize,
}

impl ClientHarness {
    /// Creates the state for clients that have never connected.
    #[must_use]
    pub fn new(specs: &[ClientSpec]) -> ClientHarness {
        let client = |(index, spec): (usize, &ClientSpec)| Client::new(index, spec.clone(), true);
        ClientHarness {
            clients: specs.iter().enumerate().map(client).collect(),
            facts: Vec::new(),
            tracker: DeliveryTracker::new(specs),
            judges: Oracles::default(),
            wire_violation: None,
            next_link: 0,
        }
    }

    /// Allocates the number of a new connection.
    pub fn new_link(&mut self) -> usize {
        self.next_link += 1;
        self.next_link - 1
    }

    /// Calls `f` on a client at time `at` (µs). Returns the bytes to send, and whether the client closes its
    /// connection.
    pub fn with_client(
        &mut self,
        index: usize,
        at: u64,
        f: impl FnOnce(&mut Client, &mut Ctx<'_>),
    ) -> (Vec<u8>, bool) {
        self.tracker.now = at;
        let mut ctx = Ctx {
            facts: &mut self.facts,
            judges: &mut self.judges,
            tracker: &mut self.tracker,
            out: Vec::new(),
            broken: None,
            close: false,
        };
        f(&mut self.clients[index], &mut ctx);
        let Ctx { out, broken, close, .. } = ctx;
        if let Some(rule) = broken {
            self.wire_violation.get_or_insert(format!("client {index}: {rule}"));
        }
        (out, close)
    }

    /// Records a fact that does not come from a client's code, such as a crash of a host.
    pub fn note(&mut self, at: u64, fact: Fact) {
        self.tracker.now = at;
        self.tracker.take(&fact);
        self.judges.take(&fact, &self.tracker);
        self.facts.push((at, fact));
    }

    /// Records the end of a client's connection, if it has one.
    pub fn ended(&mut self, index: usize, at: u64, end: End) {
        let client = &mut self.clients[index];
        // `wire` is the client's current connection.
        let Some(wire) = &client.wire else { return };
        let (link, was_online) = (wire.link, wire.online);
        client.lost();
        self.note(at, Fact::Ended { client: index, link, end, was_online });
    }

    /// Runs the final checks. Call it once faults have stopped, all clients are connected and there is no traffic.
    pub fn at_rest(&mut self, rest: &FinalState) {
        self.judges.at_rest(&self.tracker, rest);
    }

    /// Builds the broker's final state from what clients observed. The retained messages are those that observers
    /// received after the first of them subscribed to `#`. `drops` is the broker's count of dropped messages, by
    /// reason.
    #[must_use]
    pub fn observed_final_state(&self, drops: &BTreeMap<String, u64>) -> FinalState {
        let is_observer = |client: usize| self.tracker.clients[client].role == Role::Observer;
        let subscribes_to_all = |fact: &Fact| {
            matches!(fact, Fact::SubscribeSent { client, filters, .. }
                if is_observer(*client) && filters.iter().any(|f| f.filter == "#"))
        };
        let after_subscribe = self.facts.iter().skip_while(|(_, fact)| !subscribes_to_all(fact));
        let retained: BTreeMap<(u8, String), Option<Uid>> = after_subscribe
            .filter_map(|(_, fact)| match fact {
                Fact::Delivered(d) if d.retain && is_observer(d.client) => {
                    Some(((self.tracker.clients[d.client].tenant, d.topic.clone()), d.uid))
                }
                _ => None,
            })
            .collect();
        let retained = retained.into_iter().map(|((tenant, topic), uid)| (tenant, topic, uid)).collect();
        let drops = DROPS.map(|(_, reason)| drops.get(reason).copied().unwrap_or(0));
        // Metrics name no receiver, and a crash loses the count of expired messages.
        let count = |reason| match reason {
            mast_core::sys::Drop::Expired if self.tracker.crashes > 0 => u32::MAX.into(),
            _ => drops[reason as usize],
        };
        let tenants = self.tracker.clients.iter().map(|client| client.tenant);
        let gaps = tenants
            .flat_map(|tenant| DROPS.map(|(reason, _)| ((reason, tenant, String::new()), count(reason))))
            .collect();
        FinalState { drops, gaps, retained }
    }

    /// The first violation: the name of the oracle and its message. A protocol violation that a client detected takes
    /// precedence, and has the name "wire".
    #[must_use]
    pub fn breach(&self) -> Option<(&'static str, &str)> {
        let oracle_failure =
            self.judges.failure.as_ref().map(|(oracle, message)| (*oracle, message.as_str()));
        self.wire_violation.as_deref().map(|rule| ("wire", rule)).or(oracle_failure)
    }

    /// The first violation as text, followed by the most recent facts.
    #[must_use]
    pub fn failure(&self) -> Option<String> {
        self.breach().map(|(oracle_name, message)| format!("{oracle_name}: {message}\n{}", self.tail()))
    }

    /// The most recent facts, one per line.
    #[must_use]
    pub fn tail(&self) -> String {
        let facts = self.facts[self.facts.len().saturating_sub(TAIL_FACTS)..].iter();
        facts.map(|(at, fact)| format!("{:>10} ms {fact:?}\n", at / 1000)).collect()
    }
}
