//! Routing between clients and JetStream, and the faults on the way.

use super::api::JetStream;
use super::protocol::{Message, matches};
use mast_sim::draw::Draw;
use std::collections::{BTreeMap, VecDeque};
use tokio::sync::mpsc::UnboundedSender;

/// Messages that stay in order: those of one lane, or a connection's others.
#[derive(Default)]
struct Flow {
    messages: VecDeque<Message>,
    stalled_until: u64,
}

pub(super) struct Server {
    /// Lose and delay messages, let replicas lag and change the leader.
    pub faulty: bool,
    /// The injected bug: the lane index is removed from batch IDs.
    pub colliding_batch_ids: bool,
    pub streams: BTreeMap<String, JetStream>,
    draw: Draw,
    now_ms: u64,
    leaderless_until: u64,
    clients: Vec<UnboundedSender<Vec<u8>>>,
    subscriptions: BTreeMap<(usize, String), String>,
    flows: BTreeMap<(usize, String), Flow>,
}

impl Server {
    pub fn new(seed: u64) -> Server {
        let (streams, clients, subscriptions, flows) = Default::default();
        Server {
            faulty: false,
            colliding_batch_ids: false,
            streams,
            draw: Draw::new(seed, 0),
            now_ms: 0,
            leaderless_until: 0,
            clients,
            subscriptions,
            flows,
        }
    }

    pub fn connect(&mut self, output: UnboundedSender<Vec<u8>>) -> usize {
        self.clients.push(output);
        self.clients.len() - 1
    }

    /// Adds a subscription, or removes it.
    pub fn subscribe(&mut self, client: usize, sid: &str, filter: Option<&str>) {
        match filter {
            Some(filter) => self.subscriptions.insert((client, sid.to_owned()), filter.to_owned()),
            None => self.subscriptions.remove(&(client, sid.to_owned())),
        };
    }

    pub fn receive(&mut self, client: usize, mut message: Message) {
        let mut lane = String::new();
        if let Some(id) = message.headers.get_mut("Nats-Batch-Id")
            && let [life, index, attempt] = *id.split('.').collect::<Vec<_>>()
        {
            index.clone_into(&mut lane);
            if self.colliding_batch_ids {
                *id = format!("{life}.{attempt}");
            }
        }
        self.flows.entry((client, lane)).or_default().messages.push_back(message);
    }

    /// Starts or ends an outage in which JetStream rejects all requests. No consumer survives it.
    pub fn set_down(&mut self, down: bool) {
        self.leaderless_until = if down { u64::MAX } else { 0 };
        self.streams.values_mut().for_each(JetStream::lose_consumers);
    }

    fn fault(&mut self, one_in: u64) -> bool {
        self.faulty && self.draw.below(one_in) == 0
    }

    fn replica_lag(&mut self) -> u64 {
        if self.fault(3) { self.draw.below(30) } else { 0 }
    }

    /// Advances by a millisecond and handles the waiting messages, interleaving the flows at random.
    pub fn tick(&mut self) {
        self.now_ms += 1;
        if self.fault(500) {
            self.leaderless_until = self.now_ms + self.draw.below(50);
            self.streams.values_mut().for_each(|one| one.stream.change_leader());
            if self.fault(4) {
                self.streams.values_mut().for_each(JetStream::lose_consumers);
            }
        }
        loop {
            self.flows.retain(|_, flow| !flow.messages.is_empty());
            let stall = self.fault(200);
            let mut ready: Vec<&mut Flow> =
                self.flows.values_mut().filter(|flow| flow.stalled_until <= self.now_ms).collect();
            if ready.is_empty() {
                break;
            }
            let flow = ready.swap_remove(self.draw.below(ready.len() as u64) as usize);
            if stall {
                flow.stalled_until = self.now_ms + self.draw.below(250);
            } else if let Some(message) = flow.messages.pop_front()
                && !self.fault(100)
            {
                self.handle(message);
            }
        }
        let (lag, heartbeat) = (self.replica_lag(), self.now_ms.is_multiple_of(250));
        let subscribed = |inbox: &str| self.subscriptions.values().any(|filter| filter == inbox);
        let deliveries: Vec<_> = self
            .streams
            .values_mut()
            .flat_map(|one| one.deliveries(one.stream.head().saturating_sub(lag), heartbeat, subscribed))
            .collect();
        for (inbox, message) in deliveries {
            self.send(&inbox, &message);
        }
    }

    fn handle(&mut self, message: Message) {
        let (reply, lag) = (message.reply.clone(), self.replica_lag());
        let responses = match message.subject.strip_prefix("$JS.API.") {
            _ if self.now_ms < self.leaderless_until => vec![Message::status(503)],
            Some(verb) => {
                let name = verb.rsplit('.').nth(verb.starts_with("CONSUMER").into()).unwrap_or_default();
                let one = self.streams.entry(name.to_owned()).or_default();
                one.request(verb, &message.body, one.stream.head().saturating_sub(lag))
            }
            None => vec![
                self.streams
                    .values_mut()
                    .find(|one| one.takes(&message.subject))
                    .map_or(Message::status(503), |one| one.stream.publish(message)),
            ],
        };
        responses.iter().filter(|_| !reply.is_empty()).for_each(|response| self.send(&reply, response));
    }

    fn send(&mut self, to: &str, message: &Message) {
        if !self.fault(50) {
            self.subscriptions.retain(|(client, sid), filter| {
                !matches(filter, to) || self.clients[*client].send(message.encode(to, sid)).is_ok()
            });
        }
    }
}
