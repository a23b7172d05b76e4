//! Tracks the cluster's members through heartbeats over Core NATS, and carries requests between them. This serves
//! status reports and administration only; no guarantee to MQTT clients depends on it.

use super::REQUEST_TIMEOUT;
use futures_util::StreamExt;
use futures_util::stream::select_all;
use mast_base::clock::Clock;
use mast_base::entropy::entropy;
use mast_base::model::problem::Problem;
use mast_base::sync::lock;
use mast_base::task;
use mast_nats::{Connection, Subscription};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::Instant;

const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);
/// A member has missed two heartbeats after this long.
const SILENT_AFTER: Duration = Duration::from_secs(12);
/// A member is removed from the list after this long without a heartbeat.
const FORGET_AFTER: Duration = Duration::from_secs(3600);

/// A member's role. A process with the role `core,edge` counts as two members.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Part {
    /// Stores messages and sessions.
    Core,
    /// Serves clients.
    Edge,
}

/// Identifies a cluster member.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Member {
    /// `node.name`.
    pub name: String,
    /// The member's role.
    pub part: Part,
}

/// A request from one member to others.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Question {
    /// Asks for the member's status, as a `NodeView`.
    Status,
    /// An admin API request forwarded to an edge.
    Api(ApiRequest),
    /// Asks whether the edge has finished a step of a tenant's deletion. The response is 200 with the edge's `node`
    /// number if so, and 202 if not yet.
    EndTenant {
        /// The tenant's name.
        name: String,
        /// The step in question.
        step: DeletionStep,
    },
    /// Permanently removes a core. Only the JetStream leader does this; other cores respond with 404.
    RemoveCore {
        /// The core's name, as `mast cluster status` shows it.
        name: String,
    },
    /// The connectors that the sender runs, as tenant and name. An edge responds with those that it runs.
    Connectors(Vec<(String, String)>),
}

/// The steps of a tenant's deletion. All edges must finish one step before any of them starts the next.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DeletionStep {
    /// The tenant's sessions have ended, and no new one can start.
    End,
    /// The edge holds no state of the tenant in memory.
    Forget,
}

/// An admin API request, forwarded by the edge that received it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ApiRequest {
    /// HTTP method.
    pub method: String,
    /// Path and query.
    pub uri: String,
    /// The id of the token that authenticated the request. The receiving edge checks its permissions again.
    pub token: String,
    /// `Null` if there is no body.
    pub body: Value,
    /// The caller's `Mast-Confirm` header.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub confirmations: String,
}

impl ApiRequest {
    /// A request of an edge itself, which has no caller.
    pub fn internal(uri: &str, body: Value) -> ApiRequest {
        ApiRequest {
            method: "POST".into(),
            uri: uri.into(),
            token: String::new(),
            body,
            confirmations: String::new(),
        }
    }
}

/// The response to a [`Question`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Reply {
    /// An HTTP status code.
    pub status: u16,
    /// `Null` if there is no body.
    pub body: Value,
}

/// A heartbeat or other announcement about a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Announcement {
    /// The member has just started. The others respond with a heartbeat, so that it learns of them immediately.
    New,
    /// A regular heartbeat.
    #[serde(rename = "here")]
    Alive,
    /// The member is shutting down.
    #[serde(rename = "stops")]
    Stopping,
    /// Sent by the JetStream leader on behalf of a core that was removed.
    Removed,
}

/// Identifies a process: its start time in Unix milliseconds, and a random number. Older processes sort first.
type ProcessId = (u64, u64);

fn new_process_id() -> Result<ProcessId, String> {
    entropy()
        .map(|random| (Clock::wall().0, random))
        .map_err(|e| format!("the random number generator failed: {e}"))
}

/// A message between members, with its sender.
#[derive(Debug, Serialize, Deserialize)]
struct Envelope<T> {
    from: Member,
    /// Distinguishes two processes with the same name.
    #[serde(rename = "run")]
    process: ProcessId,
    #[serde(rename = "said")]
    content: T,
}

/// The handler for requests from other members.
pub type RequestHandler =
    Box<dyn Fn(Question) -> Pin<Box<dyn Future<Output = Reply> + Send>> + Send + Sync + 'static>;

/// The responses to a request.
#[derive(Debug, Default)]
pub struct Responses {
    /// The responses, by member.
    pub replies: BTreeMap<Member, Reply>,
    /// Members that were expected to respond but did not.
    pub silent: Vec<Member>,
}

/// The recipients of a request.
#[derive(Clone, Copy, Debug)]
pub enum Recipients<'a> {
    /// All other members.
    All,
    /// All other edges.
    Edges,
    /// One edge.
    Edge(&'a str),
}

#[derive(Clone, Copy, Debug)]
struct Peer {
    last_heard: Instant,
    /// The member has announced its shutdown.
    stopped: bool,
}

/// Builds the subject and payload of a request that gets a response only if another edge named `name` is running.
///
/// # Errors
/// The random number generator failed.
pub fn duplicate_name_request(root: &str, name: &str) -> Result<(String, bytes::Bytes), String> {
    let me = Member { name: name.to_owned(), part: Part::Edge };
    let envelope = Envelope { from: me, process: new_process_id()?, content: Question::Status };
    let text = serde_json::to_vec(&envelope).map_err(|e| e.to_string())?;
    Ok((subject_of(root, Some(Recipients::Edge(name))), text.into()))
}

/// The subject for requests to `whom`, or for announcements if it is `None`.
fn subject_of(root: &str, whom: Option<Recipients<'_>>) -> String {
    match whom {
        None => format!("{root}.member"),
        Some(Recipients::All) => format!("{root}.member.all"),
        Some(Recipients::Edges) => format!("{root}.member.edges"),
        Some(Recipients::Edge(name)) => format!("{root}.member.edge.{}", token_of(name)),
    }
}

/// This process's view of the cluster's members, and its client for requests to them.
pub struct Members {
    client: Connection,
    root: String,
    /// The local member.
    pub me: Member,
    /// After this long without a heartbeat, other edges have taken over an edge's sessions.
    gone_after: Duration,
    known: Mutex<BTreeMap<Member, Peer>>,
    process: ProcessId,
    /// Set when an older process with the same name is found.
    has_older_duplicate: AtomicBool,
}

/// Turns a name into a NATS subject token by replacing disallowed characters with `-`.
#[must_use]
pub fn token_of(name: &str) -> String {
    let sanitize = |c: char| if c.is_ascii_alphanumeric() || c == '-' || c == '_' { c } else { '-' };
    name.chars().map(sanitize).collect()
}

impl Members {
    /// Joins the cluster over `client`, and starts the tasks that send heartbeats and serve requests. They run until
    /// they are aborted or the connection closes permanently.
    ///
    /// # Errors
    /// Subscribing failed, or the random number generator did.
    pub async fn join(
        client: Connection,
        root: &str,
        me: Member,
        gone_after: Duration,
        answerer: impl FnOnce(&Arc<Members>) -> RequestHandler,
    ) -> Result<(Arc<Members>, Vec<JoinHandle<()>>), String> {
        let (known, process, has_older_duplicate) =
            (Mutex::default(), new_process_id()?, AtomicBool::default());
        let members = Arc::new(Members {
            client,
            root: root.to_owned(),
            me,
            gone_after,
            known,
            process,
            has_older_duplicate,
        });
        let mut subjects = vec![members.subject(None), members.subject(Some(Recipients::All))];
        if members.me.part == Part::Edge {
            subjects.extend(
                [Recipients::Edges, Recipients::Edge(&members.me.name)].map(|w| members.subject(Some(w))),
            );
        }
        let mut subscriptions = Vec::new();
        for subject in subjects {
            subscriptions.push(members.client.subscribe(subject).await.map_err(|e| e.to_string())?);
        }
        members.client.flush().await.map_err(|e| e.to_string())?;
        let answerer = Arc::new(answerer(&members));
        let tasks = vec![
            task::spawn(Arc::clone(&members).receive(subscriptions, answerer)),
            task::spawn(Arc::clone(&members).send_heartbeats()),
        ];
        Ok((members, tasks))
    }

    fn subject(&self, whom: Option<Recipients<'_>>) -> String {
        subject_of(&self.root, whom)
    }

    async fn send_heartbeats(self: Arc<Self>) {
        let mut announcement = Announcement::New;
        loop {
            self.announce(announcement).await;
            announcement = Announcement::Alive;
            tokio::time::sleep(HEARTBEAT_INTERVAL).await;
            lock(&self.known).retain(|_, known| known.last_heard.elapsed() < FORGET_AFTER);
        }
    }

    fn encode<T: Serialize>(&self, from: &Member, content: T) -> Result<bytes::Bytes, String> {
        let envelope = Envelope { from: from.clone(), process: self.process, content };
        serde_json::to_vec(&envelope).map(bytes::Bytes::from).map_err(|e| e.to_string())
    }

    async fn announce(&self, announcement: Announcement) {
        self.announce_for(&self.me, announcement).await;
    }

    /// Tells all members to forget a removed core.
    pub async fn say_removed(&self, core: &str) {
        self.announce_for(&Member { name: core.to_owned(), part: Part::Core }, Announcement::Removed).await;
    }

    async fn announce_for(&self, member: &Member, announcement: Announcement) {
        let Ok(announcement) = self.encode(member, announcement) else { return };
        if let Err(error) = self.client.publish(self.subject(None), announcement).await {
            mast_base::debug!(%error, "failed to announce this member");
        }
    }

    /// Announces that this member is stopping, so that the others do not wait for its responses.
    pub async fn say_goodbye(&self) {
        self.announce(Announcement::Stopping).await;
        if !matches!(tokio::time::timeout(REQUEST_TIMEOUT, self.client.flush()).await, Ok(Ok(()))) {
            mast_base::debug!("failed to announce that this member is leaving");
        }
    }

    async fn receive(self: Arc<Self>, subscriptions: Vec<Subscription>, answerer: Arc<RequestHandler>) {
        let mut subscriptions = select_all(subscriptions);
        while let Some(message) = subscriptions.next().await {
            let Some(reply) = message.reply else {
                if let Ok(envelope) = serde_json::from_slice::<Envelope<Announcement>>(&message.payload) {
                    self.on_announcement(envelope).await;
                }
                continue;
            };
            let Ok(Envelope { from, process, content }) =
                serde_json::from_slice::<Envelope<Question>>(&message.payload)
            else {
                mast_base::debug!("another member sent a request that this version does not support");
                continue;
            };
            if from == self.me && process == self.process {
                continue;
            }
            let (members, answerer) = (Arc::clone(&self), Arc::clone(&answerer));
            task::spawn(async move { members.answer(reply, answerer(content).await).await });
        }
    }

    async fn on_announcement(&self, Envelope { from, process, content }: Envelope<Announcement>) {
        if content == Announcement::Removed {
            // The edge of a `core,edge` node goes with it. A separate edge of that name announces itself again.
            lock(&self.known).retain(|member, _| token_of(&member.name) != from.name);
            if self.me.part == Part::Edge && token_of(&self.me.name) == from.name {
                self.announce(Announcement::Alive).await;
            }
            return;
        }
        if from == self.me {
            // An older process that is stopping frees the name, so it is not a conflict.
            if process < self.process && content != Announcement::Stopping {
                self.has_older_duplicate.store(true, Ordering::Relaxed);
            }
            return;
        }
        lock(&self.known)
            .insert(from, Peer { last_heard: Instant::now(), stopped: content == Announcement::Stopping });
        if content == Announcement::New {
            self.announce(Announcement::Alive).await;
        }
    }

    /// Whether another running edge has this edge's name.
    pub async fn has_duplicate_name(&self) -> bool {
        let Ok(question) = self.encode(&self.me, Question::Status) else { return true };
        let subject = self.subject(Some(Recipients::Edge(&self.me.name)));
        self.client.request(subject, Default::default(), question, Duration::from_millis(500)).await.is_ok()
    }

    /// An error message if an older edge with the same name is running, in which case this process must exit.
    pub fn elder(&self) -> Option<String> {
        let name = &self.me.name;
        let found = self.has_older_duplicate.load(Ordering::Relaxed);
        found.then(|| format!("another edge is called {name} and is running: give each its own node.name"))
    }

    async fn answer(&self, to: async_nats::Subject, reply: Reply) {
        let largest = self.client.max_payload();
        let mut answer = self.encode(&self.me, &reply);
        if answer.as_ref().is_ok_and(|answer| answer.len() > largest) {
            let message = "the response exceeds the maximum inter-node message size";
            let problem = Problem::new(413, "too_large", message, "request fewer entries (limit)");
            answer =
                self.encode(&self.me, Reply { status: problem.status, body: serde_json::json!(problem) });
        }
        let Ok(answer) = answer else { return };
        if let Err(error) = self.client.publish(to.into_string(), answer).await {
            mast_base::debug!(%error, "failed to send a response to another member");
        }
    }

    /// The other members that are expected to respond to a request to `whom`.
    fn expected(&self, whom: Recipients<'_>) -> BTreeSet<Member> {
        let known = lock(&self.known);
        // If no heartbeats arrive at all, this member is probably the one that is cut off, so assume that the others
        // are alive.
        let is_connected = known.values().any(|known| known.last_heard.elapsed() < 3 * HEARTBEAT_INTERVAL);
        let is_recipient = |member: &Member| match whom {
            Recipients::All => true,
            Recipients::Edges => member.part == Part::Edge,
            Recipients::Edge(name) => member.part == Part::Edge && member.name == name,
        };
        let is_alive =
            |known: &Peer| !known.stopped && (!is_connected || known.last_heard.elapsed() < self.gone_after);
        known.iter().filter(|(m, k)| is_recipient(m) && is_alive(k)).map(|(m, _)| m.clone()).collect()
    }

    /// The names of the live edges, including this one.
    pub fn edges(&self) -> BTreeSet<String> {
        let mut edges: BTreeSet<String> =
            self.expected(Recipients::Edges).into_iter().map(|member| member.name).collect();
        edges.insert(self.me.name.clone());
        edges
    }

    /// Whether the connection to the NATS server is open.
    pub fn is_connected(&self) -> bool {
        self.client.is_connected()
    }

    /// The other members whose heartbeats arrive.
    pub fn heard(&self) -> Vec<Member> {
        let known = lock(&self.known);
        let heard =
            known.iter().filter(|(_, peer)| !peer.stopped && peer.last_heard.elapsed() < SILENT_AFTER);
        heard.map(|(member, _)| member.clone()).collect()
    }

    /// The known members, each with the time since its last announcement and whether it has announced its shutdown.
    pub fn remembered(&self) -> Vec<(Member, Duration, bool)> {
        lock(&self.known).iter().map(|(m, k)| (m.clone(), k.last_heard.elapsed(), k.stopped)).collect()
    }

    /// Sends a request to other members, and waits until all have responded or `timeout` has passed.
    pub async fn ask(&self, whom: Recipients<'_>, question: &Question, timeout: Duration) -> Responses {
        let mut pending = self.expected(whom);
        let mut responses = Responses::default();
        let send = async {
            let inbox = self.client.new_inbox();
            let answers = self.client.subscribe(inbox.clone()).await.map_err(|e| e.to_string())?;
            let question = self.encode(&self.me, question)?;
            let sent =
                self.client.send(self.subject(Some(whom)), Some(inbox), Default::default(), question).await;
            sent.map(|()| answers).map_err(|e| e.to_string())
        };
        if !pending.is_empty() {
            match send.await {
                Ok(mut answers) => {
                    let collect = async {
                        while !pending.is_empty()
                            && let Some(message) = answers.next().await
                        {
                            // This skips the server's "no responders" status, which has no payload.
                            let envelope = serde_json::from_slice::<Envelope<Reply>>(&message.payload);
                            if let Ok(Envelope { from, content, .. }) = envelope {
                                pending.remove(&from);
                                responses.replies.insert(from, content);
                            }
                        }
                    };
                    // A timeout is not an error: the members that have not responded are listed in `silent`.
                    tokio::time::timeout(timeout, collect).await.unwrap_or_default();
                }
                Err(error) => mast_base::warn!(error, "failed to send a request to other members"),
            }
        }
        responses.silent = pending.into_iter().collect();
        responses
    }
}

/// Makes the core nodes verify their replicas, and returns the names of those that have started to.
pub async fn start_verification(members: &Members) -> BTreeSet<String> {
    let cores = members.expected(Recipients::All).iter().filter(|member| member.part == Part::Core).count();
    let mut started = BTreeSet::new();
    let add = |name| started.insert(name) && started.len() >= cores;
    crate::gather::gather(&members.client, crate::replicas::VERIFY_SUBJECT.to_owned(), REQUEST_TIMEOUT, add)
        .await;
    started
}
