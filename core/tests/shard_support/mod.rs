//! A test node: real shards, an in-memory store that responds immediately, and clients that exchange raw MQTT bytes.

mod placement;
mod store;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use mast_core::admin_request::{AdminRequest, AdminResponse};
use mast_core::cluster::ClusterConfig;
use mast_core::cluster::records::owner;
use mast_core::codec::{self, Packet, Version};
use mast_core::config::{ShardConfig, ShardIdentity};
use mast_core::conn::handshake::{
    Admission, AuthOutcome, Claims, Handshake, HandshakeConfig, Identity, Progress, shard_of,
};
use mast_core::conn::owner::OwnerStatus;
use mast_core::conn::service::ServiceRequest;
use mast_core::effect::{Effect, LogEvent};
use mast_core::ids::{ConnId, NodeId, OpId, ShardIx, TenantId};
use mast_core::peer::PeerMsg;
use mast_core::policy::{TenantPolicies, TenantPolicy};
use mast_core::rng::Rng;
use mast_core::settings::Settings;
use mast_core::shard::input::{Input, Outbox, Step};
use mast_core::shard::{Census, Shard};
use mast_core::store::key::{Key, Space};
use mast_core::store::notice::StoreNotice;
use mast_core::store::port::{CommitResult, Committed, CommittedEntry, Restored};
use mast_core::store::position::{Partition, Position, Seq};
use mast_core::store::read::Read;
use mast_core::sys::{Counters, TenantUsage};
use mast_core::tenant::Tenancy;
use mast_core::tenant::registry::Registry;
use mast_core::time::{Mono, Now, Wall};
use std::assert_matches;

const PARTITION: Partition = Partition(0);

/// A connection, identified by its shard and its slot on that shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Client {
    pub shard: u16,
    slot: u32,
}

/// A client's will. Its payload is always "will".
#[derive(Clone, Debug)]
pub struct WillSpec {
    pub topic: String,
    pub qos: u8,
    /// The Will Delay Interval in seconds. MQTT 5 only.
    pub delay: u32,
}

/// A simulated broker node. Tests set its public fields to configure new clients and to inject faults.
pub struct Node {
    pub shards: Vec<Shard>,
    pub settings: Settings,
    seed: u64,
    pub now: Now,
    /// The credential expiry of clients that connect from now on.
    pub expires: Option<Wall>,
    /// The tenants of the node.
    pub tenancy: Tenancy,
    /// The response to an admin request that nobody has taken yet.
    pub response: Option<AdminResponse>,
    /// Tenant of clients that connect from now on.
    pub tenant: TenantId,
    /// User of clients that connect from now on.
    pub user: Option<Box<str>>,
    /// The claims of clients that connect from now on.
    pub claims: Claims,
    /// Whether clients that connect from now on set Clean Start even with an expiry.
    pub starts_clean: bool,
    /// Will of clients that connect from now on.
    pub will: Option<WillSpec>,
    /// Whether that will is retained.
    pub retains_will: bool,
    log: Vec<CommittedEntry>,
    keys: BTreeMap<Key, (bytes::Bytes, u64)>,
    head: u64,
    versions: BTreeMap<Client, Version>,
    /// Bytes that each client has received and the test has not yet taken.
    inbox: BTreeMap<Client, Vec<u8>>,
    /// Clients whose sockets accept no output.
    pub stalled: BTreeSet<Client>,
    /// The payloads of messages that the store reports as damaged.
    pub damaged: BTreeSet<Vec<u8>>,
    /// The payloads of messages that a page of the log omits and counts as trimmed.
    pub trimmed: BTreeSet<Vec<u8>>,
    /// The client IDs of the claims that the node has broadcast.
    pub claimed: Vec<Box<str>>,
    /// The largest number of effects that one poll has returned.
    pub longest_step: usize,
    /// A shard is polled only once per input, and its remaining work and its mailbox wait for [`Node::step`].
    pub single_steps: bool,
    /// Commits with an append so far.
    pub appends: usize,
    /// Authentication methods that are offered.
    pub auth_methods: Vec<Box<str>>,
    /// The pending re-authentication requests, in order.
    pub pending_auths: Vec<OpId>,
    /// The queued messages of each shard whose mailbox is paused.
    paused_mailboxes: BTreeMap<u16, Vec<MailboxMessage>>,
    /// The shards whose effects are being executed, and their new messages. Handling one at once would reorder those effects.
    executing: BTreeMap<u16, VecDeque<MailboxMessage>>,
    /// The cluster settings, if the node shares its store with other nodes.
    cluster: Option<ClusterConfig>,
    /// The store refuses commits that write a key in this space.
    pub refused_space: Option<Space>,
    /// The store refuses commits with a message, for this reason.
    pub message_refusal: Option<mast_core::store::port::Refusal>,
    /// The payloads of messages whose commits the store refuses as too large.
    pub oversized: BTreeSet<Vec<u8>>,
    /// The store refuses a commit as too large if its deleted keys have more bytes.
    pub max_deleted_bytes: usize,
    /// The store applies the next commit with a message, but its result is lost.
    pub loses_next_result: bool,
    /// If `Some`, reads are queued here until [`Node::resume_reads`].
    pub delayed_reads: Option<Vec<(u16, OpId, Read)>>,
    /// If `Some`, commits are applied, but their results are queued here until [`Node::resume_results`].
    pub delayed_results: Option<Vec<(u16, OpId, CommitResult)>>,
    /// Another node deletes the keys that contain this text between the next commit and its result.
    pub deleted_after_commit: Option<&'static str>,
    /// The store ignores all commits and reads.
    pub store_unresponsive: bool,
    /// Extra CONNECT properties of MQTT 5 clients that connect from now on.
    pub connect_props: Vec<u8>,
    /// The events that the shards logged.
    pub logged: Vec<LogEvent>,
    /// The messages that the shards sent to other nodes.
    pub sent_to_nodes: Vec<(NodeId, PeerMsg)>,
    /// The log low-water marks, by shard and tenant.
    pub floors: BTreeMap<(u16, TenantId), Position>,
    /// The unanswered requests to the authorization service, with their shards.
    pub service_requests: Vec<(u16, OpId, ServiceRequest)>,
    policies: TenantPolicies,
}

/// A message in a shard's mailbox, from another shard or from the store.
enum MailboxMessage {
    Peer(ShardIx, PeerMsg),
    Committed(Arc<Committed>),
}

impl From<MailboxMessage> for Input<'_> {
    fn from(message: MailboxMessage) -> Self {
        match message {
            MailboxMessage::Peer(from, msg) => Input::Peer { from, msg },
            MailboxMessage::Committed(batch) => Input::Committed(batch),
        }
    }
}

/// Builds an MQTT packet from its first byte and the parts of its body.
pub fn packet(first: u8, body: &[&[u8]]) -> Vec<u8> {
    let body = body.concat();
    let mut out = vec![first];
    let mut left = body.len();
    loop {
        let more = left >= 128;
        out.push((left % 128) as u8 | u8::from(more) << 7);
        left /= 128;
        if !more {
            break;
        }
    }
    out.extend(body);
    out
}

/// Encodes an MQTT string.
pub fn text(s: &str) -> Vec<u8> {
    [&(s.len() as u16).to_be_bytes(), s.as_bytes()].concat()
}

impl Node {
    pub fn new(shards: u16, settings: Settings) -> Node {
        Node::in_cluster(shards, settings, None)
    }

    /// Creates a node that may be part of a cluster. The other nodes do nothing unless the test acts for them.
    pub fn in_cluster(shards: u16, settings: Settings, cluster: Option<ClusterConfig>) -> Node {
        let settings = Settings { sys_interval_ms: 0, ..settings };
        let mut node = Node {
            shards: Vec::new(),
            settings,
            seed: 0,
            now: Now { mono: Mono(1), wall: Wall(1_000_000) },
            expires: None,
            tenancy: Tenancy {
                registry: Registry::new(&["default"]).expect("a tenant"),
                ..Tenancy::default()
            },
            response: None,
            tenant: TenantId(0),
            user: None,
            claims: Claims::default(),
            starts_clean: false,
            will: None,
            retains_will: false,
            log: Vec::new(),
            keys: BTreeMap::new(),
            head: 0,
            versions: BTreeMap::new(),
            inbox: BTreeMap::new(),
            stalled: BTreeSet::new(),
            damaged: BTreeSet::new(),
            trimmed: BTreeSet::new(),
            claimed: Vec::new(),
            longest_step: 0,
            single_steps: false,
            appends: 0,
            auth_methods: Vec::new(),
            pending_auths: Vec::new(),
            paused_mailboxes: BTreeMap::new(),
            executing: BTreeMap::new(),
            cluster,
            refused_space: None,
            message_refusal: None,
            oversized: BTreeSet::new(),
            max_deleted_bytes: usize::MAX,
            loses_next_result: false,
            delayed_reads: None,
            delayed_results: None,
            deleted_after_commit: None,
            store_unresponsive: false,
            connect_props: Vec::new(),
            logged: Vec::new(),
            sent_to_nodes: Vec::new(),
            floors: BTreeMap::new(),
            service_requests: Vec::new(),
            policies: TenantPolicies::default(),
        };
        node.start(shards);
        node
    }

    fn config(&self) -> ShardConfig {
        ShardConfig {
            settings: self.settings.clone(),
            tenancy: self.tenancy.clone(),
            policies: self.policies.clone(),
            ..ShardConfig::default()
        }
    }

    fn start(&mut self, shards: u16) {
        self.seed += 1;
        for shard in 0..shards {
            let identity = ShardIdentity {
                cluster: self.cluster,
                shard: ShardIx(shard),
                shards,
                seed: self.seed,
                interest_seed: 1,
            };
            self.shards.push(Shard::new(identity, self.config(), self.now));
        }
        for shard in 0..shards {
            let mut records: Vec<Restored> = self
                .keys
                .iter()
                .filter(|(key, (value, _))| !self.is_session_of_other_node(key, value))
                .map(|(key, (value, revision))| Restored::Key {
                    key: key.clone(),
                    value: value.clone(),
                    revision: Seq(*revision),
                })
                .collect();
            // Restore each topic's last retained message, unless its empty payload deleted it.
            let mut last = BTreeMap::new();
            for entry in self.log.iter().filter(|e| e.append.retain) {
                let message = &entry.append.message;
                last.insert((message.tenant, message.topic()), entry);
            }
            last.retain(|_, e| !e.append.message.payload().is_empty());
            let retained = last.values().map(|e| Restored::Retained {
                partition: PARTITION,
                seq: e.seq,
                message: Arc::clone(&e.append.message),
            });
            records.extend(retained);
            records.push(Restored::End { head: Position::at(PARTITION, Seq(self.head)) });
            for record in records {
                self.feed(shard, Input::Restore(record));
            }
        }
    }

    /// A starting edge finds such a session only through the owner index.
    fn is_session_of_other_node(&self, key: &Key, value: &[u8]) -> bool {
        let Some(cluster) = self.cluster else { return false };
        key.space() == Some(Space::Session) && owner(value).is_some_and(|(node, _)| node != cluster.node)
    }

    /// Restarts a cluster node with a new ID, after all leases have been released.
    pub fn restart_as(&mut self, node: NodeId) {
        self.delete_records(Space::Node);
        self.cluster = self.cluster.map(|cluster| ClusterConfig { node, ..cluster });
        self.crash();
    }

    /// Simulates a crash and a restart from the stored state.
    pub fn crash(&mut self) {
        let shards = self.shards.len() as u16;
        self.shards.clear();
        self.versions.clear();
        self.inbox.clear();
        self.start(shards);
    }

    /// Restarts with the current tenants. This is needed because a tenant's placement is fixed while a process runs.
    pub fn restart_with_tenancy(&mut self) {
        self.crash();
    }

    /// The usage of the tenant `self.tenant` on each shard.
    pub fn usage(&self) -> Vec<TenantUsage> {
        let name = self.tenancy.registry.name(self.tenant);
        let of = |shard: &Shard| {
            shard.tenant_usage().find(|(n, _)| Some(*n) == name).map(|(_, usage)| usage).unwrap_or_default()
        };
        self.shards.iter().map(of).collect()
    }

    /// Applies new settings and the current tenancy on all shards.
    pub fn reconfigure(&mut self, settings: Settings) {
        self.settings = settings;
        for shard in 0..self.shards.len() as u16 {
            self.feed(shard, Input::Reconfigure(Box::new(self.config())));
        }
    }

    /// Replaces the policy of the tenant `self.tenant` on all shards. It outlasts a crash.
    pub fn set_policy(&mut self, policy: TenantPolicy) {
        *self.policies.entry(self.tenant) = policy;
        self.reconfigure(self.settings.clone());
    }

    /// Applies new rules on all shards.
    pub fn set_rules(&mut self, rules: mast_core::tenant::rules::Rules) {
        self.tenancy.rules = rules;
        self.reconfigure(self.settings.clone());
    }

    /// The recorded denials, sorted, as (client, action, topic, count, reason).
    pub fn denials(&self) -> Vec<(String, &'static str, String, u64, String)> {
        let all = self.shards.iter().flat_map(Shard::denials).flat_map(|(_, denials)| denials.iter());
        let mut all: Vec<_> = all
            .map(|d| {
                (d.client_id.to_string(), d.access.as_str(), d.topic.to_string(), d.count, d.why.to_string())
            })
            .collect();
        all.sort_unstable();
        all
    }

    /// Advances both clocks in steps of 100 ms, and runs the timers after each step.
    pub fn advance_ms(&mut self, millis: u64) {
        for _ in 0..millis.div_ceil(100) {
            self.now.mono = self.now.mono.after_millis(100);
            self.now.wall = Wall(self.now.wall.0 + 100);
            for shard in 0..self.shards.len() as u16 {
                self.feed(shard, Input::Tick);
            }
        }
    }

    /// Simulates a stalled process: advances both clocks without delivering inputs or running timers.
    pub fn stall(&mut self, millis: u64) {
        self.now.mono = self.now.mono.after_millis(millis);
        self.now.wall = Wall(self.now.wall.0 + millis);
    }

    pub fn counters(&self) -> Vec<&Counters> {
        self.shards.iter().map(Shard::counters).collect()
    }

    /// Passes an input to a shard, polls it until it is idle and executes its effects.
    fn feed(&mut self, shard: u16, input: Input<'_>) {
        let at = usize::from(shard);
        self.shards[at].handle(self.now, input);
        let mut outbox = Outbox::default();
        loop {
            let before = outbox.effects.len();
            let step = self.shards[at].poll(self.now, &mut outbox);
            self.longest_step = self.longest_step.max(outbox.effects.len() - before);
            if step != Step::More || self.single_steps {
                break;
            }
        }
        for id in outbox.dirty {
            self.flush(shard, id);
        }
        let is_outermost = !self.executing.contains_key(&shard);
        self.executing.entry(shard).or_default();
        for effect in outbox.effects {
            self.execute(shard, effect);
        }
        if is_outermost {
            while let Some(message) = self.executing.get_mut(&shard).and_then(VecDeque::pop_front) {
                self.feed(shard, message.into());
            }
            self.executing.remove(&shard);
        }
    }

    /// Gives each shard the messages in its mailbox, and lets it continue its work.
    pub fn step(&mut self) {
        for shard in 0..self.shards.len() as u16 {
            self.resume_mailbox_in_one_batch(shard);
        }
    }

    /// Sends an admin request to a shard and returns the response.
    pub fn request(&mut self, shard: u16, request: AdminRequest) -> AdminResponse {
        self.try_request(shard, request).expect("an answer")
    }

    /// Like [`Node::request`], for a response that may come later.
    pub fn try_request(&mut self, shard: u16, request: AdminRequest) -> Option<AdminResponse> {
        self.feed(shard, Input::AdminRequest { token: 1, request });
        self.response.take()
    }

    /// Like [`Node::request`], but runs `meanwhile` before the result of the request's read reaches the shard.
    pub fn request_around(
        &mut self,
        shard: u16,
        request: AdminRequest,
        meanwhile: impl FnOnce(&mut Node),
    ) -> AdminResponse {
        self.delayed_reads = Some(Vec::new());
        self.feed(shard, Input::AdminRequest { token: 1, request });
        assert!(self.response.is_none(), "the request needed no read");
        self.resume_reads_around(meanwhile);
        self.response.take().expect("an answer")
    }

    /// Pauses a shard's mailbox. The shard still reads its sockets.
    pub fn pause_mailbox(&mut self, shard: u16) {
        self.paused_mailboxes.insert(shard, Vec::new());
    }

    /// The number of messages in a shard's paused mailbox.
    pub fn mailbox_len(&self, shard: u16) -> usize {
        self.paused_mailboxes.get(&shard).map_or(0, Vec::len)
    }

    /// Resumes a shard's mailbox and delivers the queued messages in order.
    pub fn resume_mailbox(&mut self, shard: u16) {
        while let Some(unread) = self.paused_mailboxes.get_mut(&shard) {
            if unread.is_empty() {
                self.paused_mailboxes.remove(&shard);
                return;
            }
            let message = unread.remove(0);
            self.feed(shard, message.into());
        }
    }

    fn post(&mut self, shard: u16, message: MailboxMessage) {
        match self.paused_mailboxes.get_mut(&shard) {
            Some(unread) => unread.push(message),
            None if self.single_steps => self.paused_mailboxes.entry(shard).or_default().push(message),
            None => match self.executing.get_mut(&shard) {
                Some(replies) => replies.push_back(message),
                None => self.feed(shard, message.into()),
            },
        }
    }

    /// Like [`Node::resume_mailbox`], but as on a busy shard, all messages are handled before any effect is executed.
    pub fn resume_mailbox_in_one_batch(&mut self, shard: u16) {
        for message in self.paused_mailboxes.remove(&shard).unwrap_or_default() {
            self.shards[usize::from(shard)].handle(self.now, message.into());
        }
        self.feed(shard, Input::Tick);
    }

    /// Delivers the queued results of commits, and stops delaying new ones.
    pub fn resume_results(&mut self) {
        for (shard, op, result) in self.delayed_results.take().unwrap_or_default() {
            self.feed(shard, Input::CommitDone { op, result });
        }
    }

    /// Serves the queued reads, and stops delaying new ones.
    pub fn resume_reads(&mut self) {
        for (shard, op, read) in self.delayed_reads.take().unwrap_or_default() {
            let result = self.read(&read);
            self.feed(shard, Input::ReadDone { op, result });
        }
    }

    /// Like [`Node::resume_reads`], but runs `meanwhile` before the results reach the shards.
    pub fn resume_reads_around(&mut self, meanwhile: impl FnOnce(&mut Node)) {
        let reads = self.delayed_reads.take().unwrap_or_default();
        let results =
            Vec::from_iter(reads.into_iter().map(|(shard, op, read)| (shard, op, self.read(&read))));
        meanwhile(self);
        for (shard, op, result) in results {
            self.feed(shard, Input::ReadDone { op, result });
        }
    }

    pub fn restrict(&mut self, restrictions: &mast_core::tenant::memory::Restrictions) {
        self.shards
            .iter_mut()
            .for_each(|shard| shard.handle(self.now, Input::Restrict(restrictions.clone())));
    }

    pub fn drain(&mut self) {
        for shard in 0..self.shards.len() as u16 {
            self.feed(shard, Input::Drain { reason: mast_core::codec::Reason::SERVER_SHUTTING_DOWN });
        }
    }

    /// Tells all shards that the log was trimmed while the node was cut off.
    pub fn report_gap(&mut self) {
        self.head += 10;
        for shard in 0..self.shards.len() as u16 {
            let end = Position::at(PARTITION, Seq(self.head));
            self.feed(shard, Input::Notices(vec![StoreNotice::Gap { end }]));
        }
    }

    /// Tells all shards that memory is low.
    pub fn shed_load(&mut self) {
        for shard in 0..self.shards.len() as u16 {
            self.feed(shard, Input::ShedLoad);
        }
    }

    fn flush(&mut self, shard: u16, id: ConnId) {
        if self.stalled.contains(&Client { shard, slot: id.idx }) {
            return;
        }
        let Some(out) = self.shards[usize::from(shard)].output(id) else { return };
        let mut bytes = Vec::new();
        out.for_chunks(usize::MAX, |chunk| bytes.extend_from_slice(chunk));
        self.shards[usize::from(shard)].wrote(self.now, id, bytes.len());
        self.inbox.entry(Client { shard, slot: id.idx }).or_default().extend(bytes);
    }

    fn execute(&mut self, shard: u16, effect: Effect) {
        match effect {
            Effect::Close { conn, .. } => {
                self.flush(shard, conn);
                self.versions.remove(&Client { shard, slot: conn.idx });
                self.feed(shard, Input::Closed { conn });
            }
            Effect::Peer { to, msg } => self.post(to.0, MailboxMessage::Peer(ShardIx(shard), msg)),
            Effect::Commit { .. } | Effect::Read { .. } if self.store_unresponsive => {}
            Effect::Commit { op, writes, .. } => {
                let appends = self.appends;
                let result = self.commit(writes);
                if self.appends > appends && std::mem::take(&mut self.loses_next_result) {
                    return;
                }
                if let Some(part) = self.deleted_after_commit.take() {
                    self.delete_elsewhere(part);
                }
                match &mut self.delayed_results {
                    Some(delayed_results) => delayed_results.push((shard, op, result)),
                    None => self.feed(shard, Input::CommitDone { op, result }),
                }
            }
            Effect::Read { op, read } => match &mut self.delayed_reads {
                Some(delayed_reads) => delayed_reads.push((shard, op, read)),
                None => {
                    let result = self.read(&read);
                    self.feed(shard, Input::ReadDone { op, result });
                }
            },
            Effect::Auth { op, .. } => self.pending_auths.push(op),
            Effect::Authorize { op, request, .. } => self.service_requests.push((shard, op, *request)),
            Effect::CheckOwner(check) => {
                self.feed(shard, Input::OwnerChecked { conn: check.conn, status: OwnerStatus::Protected });
            }
            Effect::Pause { .. } | Effect::Resume { .. } => {}
            Effect::Log(event) => self.logged.push(event),
            Effect::Floor { tenant, floor } => {
                self.floors.insert((shard, tenant), floor);
            }
            Effect::AdminResponse { response, .. } => self.response = Some(response),
            Effect::Broadcast(broadcast_message) => {
                assert!(self.cluster.is_some(), "inter-node message outside a cluster");
                if let mast_core::peer::broadcast::Broadcast::Claim { client, .. } = broadcast_message {
                    self.claimed.push(client);
                }
            }
            Effect::Sequenced { to, sequenced, .. } => {
                assert!(self.cluster.is_some(), "inter-node message outside a cluster");
                self.sent_to_nodes.extend(sequenced.msg.map(|msg| (to, *msg)));
            }
        }
    }

    /// Connects a client on the shard that its ID selects, and consumes the CONNACK. `expiry` is the Session Expiry
    /// Interval; in 3.1.1, 0 requests a clean session.
    pub fn connect(&mut self, version: Version, client_id: &str, expiry: u32) -> Client {
        let client = self.try_connect(version, client_id, expiry);
        assert!(self.is_open(client));
        let inbox = self.inbox.entry(client).or_default();
        let connack = codec::cut(inbox, u32::MAX).expect("well-formed").expect("whole").total;
        inbox.drain(..connack);
        client
    }

    /// Like [`Node::connect`], but the connection may be refused, and the CONNACK is left for the caller.
    pub fn try_connect(&mut self, version: Version, client_id: &str, expiry: u32) -> Client {
        let mut machine = self.handshake();
        let (mut rng, mut out) = (Rng::new(1), Vec::new());
        let v5 = version == Version::V5;
        let props = [&[0x11][..], &expiry.to_be_bytes(), &self.connect_props].concat();
        let props = if v5 { [&[props.len() as u8][..], &props].concat() } else { Vec::new() };
        let mut flags = if expiry == 0 || self.starts_clean { 2 } else { 0 };
        let mut will = Vec::new();
        if let Some(WillSpec { topic, qos, delay }) = &self.will {
            flags |= 4 | qos << 3 | u8::from(self.retains_will) << 5;
            if v5 {
                will = [&[5, 0x18][..], &delay.to_be_bytes()].concat();
            }
            will.extend([text(topic), text("will")].concat());
        }
        let level = if v5 { 5 } else { 4 };
        let body: [&[u8]; 5] = [&text("MQTT"), &[level, flags, 0, 0], &props, &text(client_id), &will];
        let asked = machine.receive(&packet(0x10, &body), &mut rng, &mut out);
        assert_matches!(asked, Progress::Authenticate(_));
        let own_user = client_id.starts_with("$connector/").then(|| "$connector".into());
        let user = self.user.clone().or(own_user);
        let identity = Identity { expires: self.expires, ..Identity::new(self.tenant, user) };
        let identity = Identity { claims: self.claims.clone(), ..identity };
        let response = machine.authenticated(AuthOutcome::Accept { identity, data: None }, &mut out);
        let Progress::Admit(admission) = response else { panic!("{response:?}") };
        self.admit(version, admission)
    }

    /// A handshake with the node's settings.
    pub fn handshake(&self) -> Handshake {
        let config = HandshakeConfig {
            settings: Arc::new(self.settings.clone()),
            max_connect_packet: 1000,
            connect_deadline_ms: 1000,
            auth_methods: self.auth_methods.clone().into(),
        };
        Handshake::new(Arc::new(config), self.now.mono)
    }

    /// Hands a client that has completed its handshake to its shard.
    pub fn admit(&mut self, version: Version, admission: Box<Admission>) -> Client {
        let shards = self.shards.len() as u16;
        let shard = shard_of(
            admission.identity.tenant,
            &admission.client_id,
            shards,
            self.tenancy.registry.is_spread(admission.identity.tenant),
        )
        .0;
        let slot =
            (0..).find(|slot| !self.versions.contains_key(&Client { shard, slot: *slot })).expect("a slot");
        let client = Client { shard, slot };
        self.versions.insert(client, version);
        self.inbox.remove(&client);
        self.feed(shard, Input::Admit { conn: client.id(), admission });
        client
    }

    /// Completes the oldest pending re-authentication, which must be on the client's shard.
    pub fn complete_auth(&mut self, client: Client, response: AuthOutcome) {
        assert!(!self.pending_auths.is_empty(), "no re-authentication is pending");
        let op = self.pending_auths.remove(0);
        self.feed(client.shard, Input::AuthDone { op, response });
    }

    /// Lets a stalled client read again, and flushes its output.
    pub fn unstall(&mut self, client: Client) {
        self.stalled.remove(&client);
        while self.buffered_bytes(client) > 0 {
            self.flush(client.shard, client.id());
            self.feed(client.shard, Input::Tick);
        }
    }

    /// The bytes buffered for a client's socket.
    pub fn buffered_bytes(&mut self, client: Client) -> usize {
        self.shards[usize::from(client.shard)].output(client.id()).map_or(0, |out| out.len())
    }

    /// The object counts of each shard.
    pub fn census(&self) -> Vec<Census> {
        self.shards.iter().map(Shard::census).collect()
    }

    pub fn is_open(&self, client: Client) -> bool {
        self.versions.contains_key(&client)
    }

    pub fn send(&mut self, client: Client, bytes: &[u8]) {
        self.feed(client.shard, Input::Received { conn: client.id(), bytes });
    }

    /// Half-closes the connection: the client sends nothing more.
    pub fn half_close(&mut self, client: Client) {
        self.feed(client.shard, Input::Ended { conn: client.id() });
    }

    /// Drops the client's socket without a DISCONNECT.
    pub fn drop_socket(&mut self, client: Client) {
        self.versions.remove(&client);
        self.feed(client.shard, Input::Closed { conn: client.id() });
    }

    pub fn subscribe(&mut self, client: Client, filter: &str, qos: u8) {
        let props: &[u8] = if self.versions.get(&client) == Some(&Version::V5) { &[0] } else { &[] };
        self.send(client, &packet(0x82, &[&[0, 1], props, &text(filter), &[qos]]));
        let got = self.take(client);
        let code = *got.first().and_then(|p| p.last()).expect("a SUBACK");
        assert_eq!((got[0][0], code), (0x90, qos), "{got:02x?}");
    }

    /// Sends a PUBLISH with packet ID 7, and returns the packets that the client receives.
    pub fn publish(&mut self, client: Client, topic: &str, payload: &[u8], qos: u8) -> Vec<Vec<u8>> {
        self.publish_with(client, 0x30 | qos << 1, topic, payload)
    }

    /// Like [`Node::publish`], with an explicit first byte.
    pub fn publish_with(&mut self, client: Client, first: u8, topic: &str, payload: &[u8]) -> Vec<Vec<u8>> {
        let v5 = self.versions.get(&client) == Some(&Version::V5);
        let id: &[u8] = if first & 6 == 0 { &[] } else { &[0, 7] };
        let props: &[u8] = if v5 { &[0] } else { &[] };
        self.send(client, &packet(first, &[&text(topic), id, props, payload]));
        self.take(client)
    }

    /// Takes the packets that the client has received since the last call.
    pub fn take(&mut self, client: Client) -> Vec<Vec<u8>> {
        let bytes = self.inbox.remove(&client).unwrap_or_default();
        let mut rest = &bytes[..];
        let mut all = Vec::new();
        while let Some(frame) = codec::cut(rest, u32::MAX).expect("well-formed") {
            all.push(rest[..frame.total].to_vec());
            rest = &rest[frame.total..];
        }
        assert!(rest.is_empty());
        all
    }

    /// Takes the payloads of all received PUBLISH packets, and sends a PUBACK for each that has a packet ID.
    pub fn messages(&mut self, client: Client) -> Vec<String> {
        let version = self.versions.get(&client).copied().unwrap_or(Version::V5);
        let mut texts = Vec::new();
        loop {
            let got = self.take(client);
            if got.is_empty() {
                return texts;
            }
            for bytes in got {
                let frame = codec::cut(&bytes, u32::MAX).expect("well-formed").expect("whole");
                if let Packet::Publish(publish) = codec::decode(&frame, version).expect("well-formed") {
                    texts.push(String::from_utf8(publish.payload.to_vec()).expect("text"));
                    if publish.packet_id != 0 {
                        let id = publish.packet_id.to_be_bytes();
                        self.send(client, &packet(0x40, &[&id]));
                    }
                }
            }
        }
    }
}

impl Client {
    fn id(self) -> ConnId {
        ConnId { idx: self.slot, generation: 1 }
    }
}
