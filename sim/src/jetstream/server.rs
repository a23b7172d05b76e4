//! Routes messages between clients and JetStream, and injects faults on the way. Times are in µs.

use super::api;
use super::consumer::Consumer;
use super::core_node::SERVER_NAME;
use super::keep_alive::PingSettings;
use super::link::{Link, LinkId, LinkState, LinkStats};
use super::message::{Message, matches, wildcard_prefix};
use super::stream::{MAX_LAG, Stream};
use crate::draw::Draw;
use crate::hash::RunHash;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// nats-server's default `max_payload`.
pub const MAX_PAYLOAD: usize = 1 << 20;
/// Closed subscriptions are removed after this many new ones.
const SWEEP_EVERY: u64 = 256;
/// The servers on which a consumer can be placed.
const HOSTS: [&str; 3] = [SERVER_NAME, "second", "third"];

/// Identifies a client connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClientId(usize);

/// The receiving end of a subscription.
pub trait Inbox: Send + Sync {
    /// Takes a message that has crossed its link.
    fn deliver(&self, message: Message);
    /// False once the client has unsubscribed.
    fn is_open(&self) -> bool;
}

/// How the cores misbehave. The default is not at all.
#[derive(Clone, Copy, Debug, Default)]
pub struct Faults {
    /// The longest time that a request waits before it is handled.
    pub processing_us: u64,
    /// How far a replica that serves a direct get or a consumer may lag.
    pub replica_lag_us: u64,
    /// One in this many messages to and from JetStream is lost; 0 for none.
    pub lose_one_in: u64,
    /// Writes are handled, but their responses are lost.
    pub silent: bool,
    /// Log partitions refuse writes for lack of disk space.
    pub full: bool,
    /// JetStream is not running, so no request finds a responder.
    pub down: bool,
    /// One of the three replicas that serve direct gets has lost each sequence that is a multiple of this; 0 for none.
    pub follower_lacks_every: u64,
}

/// A change to a stream, for [`Server::observe`].
#[derive(Clone, Copy, Debug)]
pub enum Change<'a> {
    /// A message was stored.
    Stored(&'a Message),
    /// The stream with this name was purged.
    Purged(&'a str),
}

type Observer = Box<dyn FnMut(LinkId, Change<'_>) + Send>;

enum Task {
    Handle(LinkId, Message),
    /// Sends a consumer's new messages, and with `true` schedules its next heartbeat.
    Poll(String, bool),
}

struct Client {
    link: LinkId,
    closed: bool,
}

/// With `MAST_SIM_TRACE=jetstream`, every request is printed with its first response.
static TRACE: std::sync::LazyLock<bool> =
    std::sync::LazyLock::new(|| std::env::var_os("MAST_SIM_TRACE").is_some_and(|value| value == "jetstream"));

fn summary(message: &Message) -> String {
    format!("{} {:?}", message.subject, message.body.slice(..message.body.len().min(120)))
}

type Subscriber = (ClientId, Arc<dyn Inbox>);

/// The cores of a cluster, seen as one server.
pub struct Server {
    /// May be changed at any time.
    pub faults: Faults,
    now: u64,
    draw: Draw,
    hash: RunHash,
    streams: BTreeMap<String, Stream>,
    leaderless_until: BTreeMap<String, u64>,
    consumers: BTreeMap<String, Consumer>,
    links: Vec<Link>,
    /// The links whose edge has a core node of its own.
    homed_links: BTreeSet<usize>,
    clients: Vec<Client>,
    literals: BTreeMap<String, Vec<Subscriber>>,
    wildcards: Vec<(String, ClientId, Arc<dyn Inbox>)>,
    /// By due time, then by the order of scheduling.
    agenda: BTreeMap<(u64, u64), Task>,
    counter: u64,
    subscribed: u64,
    /// When the last write of each client to each stream is due, because those stay in order.
    last_write: BTreeMap<(ClientId, usize), u64>,
    observer: Option<Observer>,
    max_payload: usize,
    bytes_written: u64,
}

impl Server {
    /// A server without streams. All of its random choices follow from `seed`.
    #[must_use]
    pub fn new(seed: u64) -> Server {
        let (streams, leaderless_until, consumers, links, clients, literals, wildcards) = Default::default();
        Server {
            faults: Faults::default(),
            now: 0,
            draw: Draw::new(seed, 0),
            hash: RunHash::default(),
            streams,
            leaderless_until,
            consumers,
            links,
            homed_links: BTreeSet::new(),
            clients,
            literals,
            wildcards,
            agenda: BTreeMap::new(),
            counter: 0,
            subscribed: 0,
            last_write: BTreeMap::new(),
            observer: None,
            max_payload: MAX_PAYLOAD,
            bytes_written: 0,
        }
    }

    /// Reports each change of a stream, with the link that the request came from.
    pub fn observe(&mut self, observer: impl FnMut(LinkId, Change<'_>) + Send + 'static) {
        self.observer = Some(Box::new(observer));
    }

    /// The streams by name.
    #[must_use]
    pub const fn streams(&self) -> &BTreeMap<String, Stream> {
        &self.streams
    }

    /// A checksum of all requests and their times.
    #[must_use]
    pub fn hash(&self) -> u64 {
        self.hash.value()
    }

    /// The `max_payload` that clients are told.
    #[must_use]
    pub const fn max_payload(&self) -> usize {
        self.max_payload
    }

    /// Replaces [`MAX_PAYLOAD`]. Call it before clients connect.
    pub const fn set_max_payload(&mut self, bytes: usize) {
        self.max_payload = bytes;
    }

    /// The bytes that all streams have stored, including those deleted since.
    #[must_use]
    pub const fn bytes_written(&self) -> u64 {
        self.bytes_written
    }

    /// Makes a link reset when its pings go unanswered. By default, a link has no pings.
    pub fn enable_pings(&mut self, link: LinkId, settings: PingSettings) {
        self.links[link.0].enable_pings(settings, self.now);
    }

    /// The traffic of a link so far.
    #[must_use]
    pub fn link_stats(&self, link: LinkId) -> LinkStats {
        self.links[link.0].stats()
    }

    /// Adds a link without delay.
    pub fn add_link(&mut self) -> LinkId {
        self.links.push(Link::new());
        LinkId(self.links.len() - 1)
    }

    /// Changes a link. Disconnecting loses the messages that are on it.
    pub fn set_link(&mut self, link: LinkId, state: LinkState) {
        self.links[link.0].set_state(state, self.now);
    }

    /// Makes the streams' leader the own core node of the edge behind a link, or ends that. The consumers of such an edge are
    /// placed at random, so it has to move them.
    pub fn set_home(&mut self, link: LinkId, has_home: bool) {
        if has_home {
            self.homed_links.insert(link.0);
        } else {
            self.homed_links.remove(&link.0);
        }
    }

    pub(super) fn home_of(&self, client: ClientId) -> Option<&'static str> {
        self.homed_links.contains(&self.clients[client.0].link.0).then_some(SERVER_NAME)
    }

    /// The number of consumers that are not on their edge's own core node.
    #[must_use]
    pub fn remote_consumers(&self) -> usize {
        self.consumers.values().filter(|consumer| consumer.host != SERVER_NAME).count()
    }

    /// Whether messages cross a link.
    #[must_use]
    pub fn is_link_up(&self, link: LinkId) -> bool {
        self.links[link.0].is_up()
    }

    /// Adds a client at the far end of a link.
    pub fn connect(&mut self, link: LinkId) -> ClientId {
        self.clients.push(Client { link, closed: false });
        ClientId(self.clients.len() - 1)
    }

    /// The process behind a link dies. Some of the messages that it sent last never arrive.
    pub fn kill(&mut self, link: LinkId) {
        self.clients.iter_mut().filter(|client| client.link == link).for_each(|client| client.closed = true);
        self.links[link.0].to_server.truncate(|count| self.draw.below(count + 1));
        self.links[link.0].to_edge.truncate(|_| 0);
    }

    pub(super) fn is_closed(&self, client: ClientId) -> bool {
        self.clients[client.0].closed
    }

    /// A name that is unique within this server.
    pub(super) fn unique_id(&mut self) -> String {
        format!("{:016x}", self.draw.bits())
    }

    /// Adds a subscription. It ends when its inbox closes.
    pub fn subscribe(&mut self, client: ClientId, filter: String, inbox: Arc<dyn Inbox>) {
        self.subscribed += 1;
        if self.subscribed.is_multiple_of(SWEEP_EVERY) {
            let is_open =
                |client: ClientId, inbox: &dyn Inbox| !self.clients[client.0].closed && inbox.is_open();
            self.wildcards.retain(|(_, client, inbox)| is_open(*client, &**inbox));
            self.literals.retain(|_, all| all.iter().any(|(client, inbox)| is_open(*client, &**inbox)));
        }
        // A consumer starts to send when its inbox gets a subscriber.
        if let Some((name, _)) = self.consumers.iter().find(|(_, consumer)| consumer.inbox == filter) {
            self.schedule(self.now, Task::Poll(name.clone(), false));
        }
        match wildcard_prefix(&filter) {
            Some(_) => self.wildcards.push((filter, client, inbox)),
            None => self.literals.entry(filter).or_default().push((client, inbox)),
        }
    }

    /// The open subscriptions of a subject.
    fn subscribers(&self, subject: &str) -> Vec<(LinkId, Arc<dyn Inbox>)> {
        let literal = self.literals.get(subject).into_iter().flatten().map(|(client, inbox)| (client, inbox));
        let wildcard = self.wildcards.iter().filter(|(filter, ..)| matches(filter, subject));
        literal
            .chain(wildcard.map(|(_, client, inbox)| (client, inbox)))
            .filter(|(client, inbox)| !self.is_closed(**client) && inbox.is_open())
            .map(|(client, inbox)| (self.clients[client.0].link, Arc::clone(inbox)))
            .collect()
    }

    /// A client publishes a message. Call [`Server::advance`] afterwards.
    pub fn publish(&mut self, client: ClientId, message: Message, now: u64) {
        let link = &mut self.links[self.clients[client.0].link.0];
        let state = link.state();
        if state == LinkState::Disconnected {
            // The edge's own leaf node responds.
            let response = Message { subject: message.reply.clone(), ..Message::status(503) };
            return self
                .subscribers(&message.reply)
                .iter()
                .for_each(|(_, inbox)| inbox.deliver(response.clone()));
        }
        link.to_server.push(state, now, message.size(), (client, message));
    }

    /// A stream elects a new leader, which takes until `until`. With `lose_consumers`, the old leader's server has failed.
    pub fn change_leader(&mut self, name: &str, until: u64, lose_consumers: bool) {
        self.streams.get_mut(name).into_iter().for_each(Stream::change_leader);
        self.leaderless_until.insert(name.to_owned(), until);
        self.consumers.retain(|_, consumer| !lose_consumers || consumer.stream != name);
    }

    /// Does everything that is due by `now`, and returns the time at which more is due.
    pub fn advance(&mut self, now: u64) -> Option<u64> {
        self.now = now;
        self.streams.values_mut().for_each(|stream| stream.expire(now));
        loop {
            for link in 0..self.links.len() {
                self.links[link].exchange_pings(now);
                while self.links[link].is_up()
                    && let Some((client, message)) = self.links[link].to_server.pop(now)
                {
                    self.route(client, message);
                }
            }
            while let Some(task) = self.agenda.first_entry().filter(|first| first.key().0 <= now) {
                match task.remove() {
                    Task::Handle(link, message) => self.handle(link, message),
                    Task::Poll(name, is_timer) => self.poll_consumer(name, is_timer),
                }
            }
            for link in self.links.iter_mut().filter(|link| link.is_up()) {
                std::iter::from_fn(|| link.to_edge.pop(now))
                    .for_each(|(inbox, message)| inbox.deliver(message));
            }
            let tasks = self.agenda.keys().next().map(|(at, _)| *at);
            let next = self.links.iter().filter_map(Link::next_arrival).chain(tasks).min();
            if next.is_none_or(|at| at > now) {
                return next;
            }
        }
    }

    fn schedule(&mut self, at: u64, task: Task) {
        self.counter += 1;
        self.agenda.insert((at, self.counter), task);
    }

    fn is_lost(&mut self) -> bool {
        self.faults.lose_one_in > 0 && self.draw.below(self.faults.lose_one_in) == 0
    }

    fn replica_lag(&mut self) -> u64 {
        self.draw.delay(self.faults.replica_lag_us.min(MAX_LAG))
    }

    /// A message has reached the cores.
    fn route(&mut self, client: ClientId, message: Message) {
        self.hash.number(self.now);
        self.hash.mix(message.subject.as_bytes());
        let is_request = message.subject.starts_with("$JS.API.");
        let stream = self.streams.values().position(|stream| !is_request && stream.takes(&message.subject));
        if !is_request && stream.is_none() {
            if !self.send(&message.subject, &message) {
                self.send(&message.reply, &Message::status(503));
            }
            return;
        }
        if self.is_lost() {
            return;
        }
        // Streams have different leaders, so only the writes to one stream keep their order.
        let mut at = self.now + self.draw.delay(self.faults.processing_us);
        if let Some(stream) = stream {
            let last = self.last_write.entry((client, stream)).or_default();
            at = at.max(*last);
            *last = at;
        }
        self.schedule(at, Task::Handle(self.clients[client.0].link, message));
    }

    /// Sends a message to the subscribers of a subject. Returns false if there are none.
    fn send(&mut self, subject: &str, message: &Message) -> bool {
        let subscribers = if subject.is_empty() { Vec::new() } else { self.subscribers(subject) };
        for (link, inbox) in &subscribers {
            let mut message = message.clone();
            if message.subject.is_empty() {
                subject.clone_into(&mut message.subject);
            }
            let (link, size) = (&mut self.links[link.0], message.size());
            let state = link.state();
            link.to_edge.push(state, self.now, size, (Arc::clone(inbox), message));
        }
        !subscribers.is_empty()
    }

    fn has_leader(&self, stream: &str) -> bool {
        self.leaderless_until.get(stream).is_none_or(|until| *until <= self.now)
    }

    fn handle(&mut self, link: LinkId, mut message: Message) {
        let reply = std::mem::take(&mut message.reply);
        let request = TRACE.then(|| summary(&message));
        let responses = match message.subject.strip_prefix("$JS.API.") {
            _ if self.faults.down => vec![Message::status(503)],
            Some(verb) => {
                self.request(link, verb, &serde_json::from_slice(&message.body).unwrap_or_default())
            }
            None => {
                let response = self.write(link, message);
                if self.faults.silent { Vec::new() } else { vec![response] }
            }
        };
        if let Some(request) = request {
            let (ms, first) = (self.now as f64 / 1000.0, responses.first().map(summary).unwrap_or_default());
            eprintln!("{ms:>10.3} ms  # link {} sends {request} -> {first}", link.0);
        }
        for response in responses {
            if !self.is_lost() {
                self.send(&reply, &response);
            }
        }
    }

    fn write(&mut self, link: LinkId, message: Message) -> Message {
        let name = self.streams.iter().find(|(_, stream)| stream.takes(&message.subject));
        let Some(name) = name.map(|(name, _)| name.clone()).filter(|name| self.has_leader(name)) else {
            return Message::status(503);
        };
        if self.faults.full && message.subject.contains(".msg.") {
            return Message::error(10077, "no space left on device");
        }
        let stream = self.streams.get_mut(&name).expect("it was just found");
        let before = stream.head();
        let response = stream.publish(message, self.now);
        if stream.head() > before {
            self.bytes_written += stream.messages(before + 1).map(|(_, message)| message.size()).sum::<u64>();
            if let Some(observer) = &mut self.observer {
                stream.messages(before + 1).for_each(|(_, message)| observer(link, Change::Stored(message)));
            }
            let consumers = self.consumers.iter().filter(|(_, consumer)| consumer.stream == name);
            for consumer in Vec::from_iter(consumers.map(|(name, _)| name.clone())) {
                let at = self.now + self.replica_lag();
                self.schedule(at, Task::Poll(consumer, false));
            }
        }
        response
    }

    fn request(&mut self, link: LinkId, verb: &str, request: &Value) -> Vec<Message> {
        let verb: Vec<&str> = verb.split('.').collect();
        let name = verb[verb.len() - 1 - usize::from(verb[0] == "CONSUMER")];
        let (replica_time, has_leader) = (self.now.saturating_sub(self.replica_lag()), self.has_leader(name));
        if verb[..2] == ["STREAM", "CREATE"] && !self.streams.contains_key(name) {
            self.streams.entry(name.to_owned()).or_default().configure(request.clone());
        }
        let Some(stream) = self.streams.get_mut(name) else {
            let response = if verb[0] == "DIRECT" {
                Message::status(503)
            } else {
                Message::error(10059, "stream not found")
            };
            return vec![response];
        };
        match verb[..] {
            ["DIRECT", "GET", _] => {
                let every = self.faults.follower_lacks_every;
                let is_damaged = every > 0 && self.draw.below(3) == 0;
                let has = |seq: u64| !is_damaged || !seq.is_multiple_of(every);
                return api::direct_get(stream, request, stream.head_at(replica_time), has);
            }
            // Only a leader responds to the other requests.
            _ if !has_leader => return Vec::new(),
            ["STREAM", "INFO", _] => return vec![api::info(stream, request)],
            ["STREAM", "MSG", "GET", _] => return vec![api::message_get(stream, request)],
            ["STREAM", "CREATE", _] if stream.config() != request => {
                return vec![Message::error(
                    10058,
                    "stream name already in use with a different configuration",
                )];
            }
            ["STREAM", "CREATE" | "UPDATE", _] => stream.configure(request.clone()),
            ["STREAM", "DELETE", _] => drop(self.streams.remove(name)),
            ["STREAM", "PURGE", _] => {
                // As in nats-server, a sequence of 1 purges everything.
                let before = request["seq"].as_u64().filter(|seq| *seq > 1).unwrap_or(u64::MAX);
                stream.purge(request["filter"].as_str(), before);
                self.observer.iter_mut().for_each(|observer| observer(link, Change::Purged(name)));
            }
            ["CONSUMER", "CREATE", _, consumer] => {
                let applied = stream.head_at(replica_time);
                let host =
                    if self.homed_links.contains(&link.0) { *self.draw.pick(&HOSTS) } else { SERVER_NAME };
                let created = Consumer::new(name, host, &request["config"], applied, self.now);
                self.consumers.insert(consumer.to_owned(), created);
                self.schedule(self.now, Task::Poll(consumer.to_owned(), true));
                return vec![Message::json(&json!({ "cluster": { "leader": host } }))];
            }
            ["CONSUMER", "DELETE", _, consumer] => drop(self.consumers.remove(consumer)),
            _ => panic!("{} is not modelled", verb.join(".")),
        }
        vec![Message::json(&json!({}))]
    }

    fn poll_consumer(&mut self, name: String, is_timer: bool) {
        let Some(mut consumer) = self.consumers.remove(&name) else { return };
        let Some(stream) = self.streams.get(&consumer.stream).filter(|_| !self.faults.down) else { return };
        let connected = |(link, _): &(LinkId, _)| self.links[link.0].state() != LinkState::Disconnected;
        if self.subscribers(&consumer.inbox).iter().any(connected) {
            for delivery in consumer.poll(stream, self.now) {
                if !self.is_lost() {
                    self.send(&consumer.inbox, &delivery);
                }
            }
        } else if consumer.is_inactive(self.now) {
            return;
        }
        if is_timer {
            self.schedule(consumer.next_heartbeat(self.now), Task::Poll(name.clone(), true));
        }
        self.consumers.insert(name, consumer);
    }
}
