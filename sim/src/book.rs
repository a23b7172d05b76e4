//! The book of a run whose connections are not those of [`crate::world`]: the model clients, the facts about them, the
//! ledger and the judges. Whoever runs the clients brings the bytes and says what time it is.

use crate::client::{Client, Ctx};
use crate::facts::{End, Fact, Uid};
use crate::ledger::Ledger;
use crate::oracles::{Judges, Rest};
use crate::scenario::{ClientSpec, Role};
use mast_core::sys::DROPS;
use std::collections::BTreeMap;

/// Facts that a failure shows.
const TAIL: usize = 60;

/// See the module.
#[expect(missing_debug_implementations, reason = "its judges have none, and its tail is what one reads")]
pub struct Book {
    /// By number.
    pub clients: Vec<Client>,
    /// What happened so far, with times in µs.
    pub facts: Vec<(u64, Fact)>,
    /// What follows from it.
    pub ledger: Ledger,
    /// They judge each fact as it comes.
    pub judges: Judges,
    /// The first rule of the wire that the broker broke.
    broken: Option<String>,
    links: usize,
}

impl Book {
    /// Of clients that have never connected.
    #[must_use]
    pub fn new(specs: &[ClientSpec]) -> Book {
        let client = |(index, spec): (usize, &ClientSpec)| Client::new(index, spec.clone(), true);
        Book {
            clients: specs.iter().enumerate().map(client).collect(),
            facts: Vec::new(),
            ledger: Ledger::new(specs),
            judges: Judges::default(),
            broken: None,
            links: 0,
        }
    }

    /// Numbers a new connection.
    pub fn new_link(&mut self) -> usize {
        self.links += 1;
        self.links - 1
    }

    /// Runs a client's code at a time in µs. Gives the bytes that it wants to send, and whether it closes.
    pub fn with_client(
        &mut self,
        index: usize,
        at: u64,
        f: impl FnOnce(&mut Client, &mut Ctx<'_>),
    ) -> (Vec<u8>, bool) {
        self.ledger.now = at;
        let mut ctx = Ctx {
            facts: &mut self.facts,
            judges: &mut self.judges,
            ledger: &mut self.ledger,
            out: Vec::new(),
            broken: None,
            close: false,
        };
        f(&mut self.clients[index], &mut ctx);
        let Ctx { out, broken, close, .. } = ctx;
        if let Some(rule) = broken {
            self.broken.get_or_insert(format!("client {index}: {rule}"));
        }
        (out, close)
    }

    /// Notes what no client's code does: what befell a host.
    pub fn note(&mut self, at: u64, fact: Fact) {
        self.ledger.now = at;
        self.ledger.take(&fact);
        self.judges.take(&fact, &self.ledger);
        self.facts.push((at, fact));
    }

    /// A client's connection is over.
    pub fn ended(&mut self, index: usize, at: u64, end: End) {
        let client = &mut self.clients[index];
        let Some(wire) = &client.wire else { return };
        let (link, was_online) = (wire.link, wire.online);
        client.lost();
        self.note(at, Fact::Ended { client: index, link, end, was_online });
    }

    /// Faults are over, everybody is there, and nothing moves.
    pub fn at_rest(&mut self, rest: &Rest) {
        self.judges.at_rest(&self.ledger, rest);
    }

    /// What clients alone can tell of a broker at rest: what is retained is what observers that asked for everything got.
    /// `drops` is what it says that it dropped, by reason.
    #[must_use]
    pub fn rest_as_seen(&self, drops: &BTreeMap<String, u64>) -> Rest {
        let is_observer = |client: usize| self.ledger.clients[client].role == Role::Observer;
        let asks_all = |fact: &Fact| {
            matches!(fact, Fact::SubscribeSent { client, filters, .. }
                if is_observer(*client) && filters.iter().any(|f| f.filter == "#"))
        };
        let looked = self.facts.iter().skip_while(|(_, fact)| !asks_all(fact));
        let retained: BTreeMap<(u8, String), Option<Uid>> = looked
            .filter_map(|(_, fact)| match fact {
                Fact::Delivered(d) if d.retain && is_observer(d.client) => {
                    Some(((self.ledger.clients[d.client].tenant, d.topic.clone()), d.uid))
                }
                _ => None,
            })
            .collect();
        let retained = retained.into_iter().map(|((tenant, topic), uid)| (tenant, topic, uid)).collect();
        let drops = DROPS.map(|(_, reason)| drops.get(reason).copied().unwrap_or(0));
        Rest { drops, retained, ..Rest::default() }
    }

    /// The first promise that was broken, and how.
    #[must_use]
    pub fn breach(&self) -> Option<(&'static str, &str)> {
        let judged = self.judges.failure.as_ref().map(|(oracle, how)| (*oracle, how.as_str()));
        self.broken.as_deref().map(|rule| ("wire", rule)).or(judged)
    }

    /// The same with what came before it.
    #[must_use]
    pub fn failure(&self) -> Option<String> {
        self.breach().map(|(promise, how)| format!("{promise}: {how}\n{}", self.tail()))
    }

    /// The last facts.
    #[must_use]
    pub fn tail(&self) -> String {
        let facts = self.facts[self.facts.len().saturating_sub(TAIL)..].iter();
        facts.map(|(at, fact)| format!("{:>10} ms {fact:?}\n", at / 1000)).collect()
    }
}
