//! Who is in the cluster: members introduce themselves again and again over core NATS, and answer each other's questions.
//! It is for people and for administration; nothing that clients were promised depends on it.

use super::PATIENCE;
use crate::driver::clock::Clock;
use crate::entropy::entropy;
use async_nats::{Client, Subscriber};
use futures_util::StreamExt;
use futures_util::stream::select_all;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// How often a member introduces itself.
const BEAT: Duration = Duration::from_secs(5);
/// A member that was not heard of for so long is no longer spoken of.
const FORGOTTEN: Duration = Duration::from_secs(3600);

/// What a member does. A process of the role `core,edge` is two members.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Part {
    /// Keeps messages and sessions.
    Core,
    /// Serves clients.
    Edge,
}

/// A member.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Member {
    /// `node.name`.
    pub name: String,
    /// What it does.
    pub part: Part,
}

/// What one member asks others.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Question {
    /// How are you? Answered with a `NodeView`.
    Status,
    /// A request to the API of an edge.
    Api(ApiRequest),
    /// Has this edge done its part of a tenant's end? 200: yes, with the number of its `node`; 202: not yet.
    EndTenant {
        /// Of the tenant.
        name: String,
        /// Which part.
        step: EndStep,
    },
    /// A core is gone for good. The core that leads JetStream answers; others: 404.
    RemoveCore {
        /// As `mast cluster status` shows it.
        name: String,
    },
    /// The sender runs these connectors, each a tenant and a name. An edge answers with those that it runs.
    Connectors(Vec<(String, String)>),
}

/// The steps of a tenant's end that all edges do together: nobody begins the next before all have done the one before.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum EndStep {
    /// Its sessions have ended, and none comes back.
    End,
    /// Nothing of it is held in memory.
    Forget,
}

/// A request to the API, passed on by the edge that got it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ApiRequest {
    /// HTTP method.
    pub method: String,
    /// Path and query.
    pub uri: String,
    /// Id of the token with which it came: the other edge looks for itself what that may do.
    pub token: String,
    /// Null: none.
    pub body: Value,
}

/// An answer.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Reply {
    /// As of HTTP.
    pub status: u16,
    /// Null: none.
    pub body: Value,
}

/// How a member introduces itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Hello {
    /// It knows nobody yet: the others introduce themselves too.
    New,
    Here,
    Stops,
    /// The core that leads says so of a core that was removed.
    Removed,
}

/// A process: when it started, in milliseconds since 1970, and a random number.
type Run = (u64, u64);

fn new_run() -> Result<Run, String> {
    entropy().map(|random| (Clock::wall().0, random)).map_err(|e| format!("no random bytes: {e}"))
}

/// What is said to others.
#[derive(Debug, Serialize, Deserialize)]
struct Letter<T> {
    from: Member,
    /// Two processes may have the same name.
    run: Run,
    said: T,
}

/// Answers questions.
pub type Answerer =
    Box<dyn Fn(Question) -> Pin<Box<dyn Future<Output = Reply> + Send>> + Send + Sync + 'static>;

/// What came of a question.
#[derive(Debug, Default)]
pub struct Heard {
    /// Answers, by member.
    pub replies: BTreeMap<Member, Reply>,
    /// Members that should have answered and did not.
    pub silent: Vec<Member>,
}

/// Whom to ask.
#[derive(Clone, Copy, Debug)]
pub enum Whom<'a> {
    /// All others.
    All,
    /// All other edges.
    Edges,
    /// One edge.
    Edge(&'a str),
}

#[derive(Clone, Copy, Debug)]
struct Known {
    heard: Instant,
    /// It said that it stops.
    stopped: bool,
}

/// The question whether another edge of this name runs: subject and text. Only that one would answer.
///
/// # Errors
/// The system has no random bytes.
pub fn asks_for_namesake(root: &str, name: &str) -> Result<(String, bytes::Bytes), String> {
    let me = Member { name: name.to_owned(), part: Part::Edge };
    let letter = Letter { from: me, run: new_run()?, said: Question::Status };
    let text = serde_json::to_vec(&letter).map_err(|e| e.to_string())?;
    Ok((subject_of(root, Some(Whom::Edge(name))), text.into()))
}

/// Where members introduce themselves (`None`), or are asked.
fn subject_of(root: &str, whom: Option<Whom<'_>>) -> String {
    match whom {
        None => format!("{root}.member"),
        Some(Whom::All) => format!("{root}.member.all"),
        Some(Whom::Edges) => format!("{root}.member.edges"),
        Some(Whom::Edge(name)) => format!("{root}.member.edge.{}", token_of(name)),
    }
}

/// See the module.
pub struct Members {
    client: Client,
    root: String,
    /// This one.
    pub me: Member,
    /// An edge that was not heard of for so long has lost its sessions to others.
    gone_after: Duration,
    known: Mutex<BTreeMap<Member, Known>>,
    run: Run,
    /// Another process of this name was there before.
    elder: AtomicBool,
}

/// A name as a token of a subject.
#[must_use]
pub fn token_of(name: &str) -> String {
    let fits = |c: char| if c.is_ascii_alphanumeric() || c == '-' || c == '_' { c } else { '-' };
    name.chars().map(fits).collect()
}

impl Members {
    /// Joins the others over `client`. The tasks run until they are aborted or the connection is closed for good.
    ///
    /// # Errors
    /// The server does not take the subscriptions, or the system has no random bytes.
    pub async fn join(
        client: Client,
        root: &str,
        me: Member,
        gone_after: Duration,
        answerer: impl FnOnce(&Arc<Members>) -> Answerer,
    ) -> Result<(Arc<Members>, Vec<JoinHandle<()>>), String> {
        let (known, run, elder) = (Mutex::default(), new_run()?, AtomicBool::default());
        let members = Arc::new(Members { client, root: root.to_owned(), me, gone_after, known, run, elder });
        let mut subjects = vec![members.subject(None), members.subject(Some(Whom::All))];
        if members.me.part == Part::Edge {
            subjects.extend([Whom::Edges, Whom::Edge(&members.me.name)].map(|w| members.subject(Some(w))));
        }
        let mut heard = Vec::new();
        for subject in subjects {
            heard.push(members.client.subscribe(subject).await.map_err(|e| e.to_string())?);
        }
        members.client.flush().await.map_err(|e| e.to_string())?;
        let answerer = Arc::new(answerer(&members));
        let tasks = vec![
            tokio::spawn(Arc::clone(&members).hear(heard, answerer)),
            tokio::spawn(Arc::clone(&members).introduce()),
        ];
        Ok((members, tasks))
    }

    fn subject(&self, whom: Option<Whom<'_>>) -> String {
        subject_of(&self.root, whom)
    }

    fn known(&self) -> MutexGuard<'_, BTreeMap<Member, Known>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn introduce(self: Arc<Self>) {
        let mut hello = Hello::New;
        loop {
            self.say_hello(hello).await;
            hello = Hello::Here;
            tokio::time::sleep(BEAT).await;
            self.known().retain(|_, known| known.heard.elapsed() < FORGOTTEN);
        }
    }

    fn letter<T: Serialize>(&self, from: &Member, said: T) -> Result<bytes::Bytes, String> {
        let letter = Letter { from: from.clone(), run: self.run, said };
        serde_json::to_vec(&letter).map(bytes::Bytes::from).map_err(|e| e.to_string())
    }

    async fn say_hello(&self, hello: Hello) {
        self.say_of(&self.me, hello).await;
    }

    /// Lets all forget a core that was removed.
    pub async fn say_removed(&self, core: &str) {
        self.say_of(&Member { name: core.to_owned(), part: Part::Core }, Hello::Removed).await;
    }

    async fn say_of(&self, member: &Member, hello: Hello) {
        let Ok(hello) = self.letter(member, hello) else { return };
        if let Err(error) = self.client.publish(self.subject(None), hello).await {
            tracing::debug!(%error, "failed to announce this member");
        }
    }

    /// Tells the others that this member stops, so that they do not wait for it.
    pub async fn say_goodbye(&self) {
        self.say_hello(Hello::Stops).await;
        if !matches!(tokio::time::timeout(PATIENCE, self.client.flush()).await, Ok(Ok(()))) {
            tracing::debug!("failed to announce that this member is leaving");
        }
    }

    async fn hear(self: Arc<Self>, heard: Vec<Subscriber>, answerer: Arc<Answerer>) {
        let mut heard = select_all(heard);
        while let Some(message) = heard.next().await {
            let Some(reply) = message.reply else {
                if let Ok(letter) = serde_json::from_slice::<Letter<Hello>>(&message.payload) {
                    self.hear_hello(letter).await;
                }
                continue;
            };
            let Ok(Letter { from, run, said }) = serde_json::from_slice::<Letter<Question>>(&message.payload)
            else {
                tracing::debug!("another member sent a request that this version does not support");
                continue;
            };
            if from == self.me && run == self.run {
                continue;
            }
            let (members, answerer) = (Arc::clone(&self), Arc::clone(&answerer));
            tokio::spawn(async move { members.answer(reply, answerer(said).await).await });
        }
    }

    async fn hear_hello(&self, Letter { from, run, said }: Letter<Hello>) {
        if said == Hello::Removed {
            let is_it = |member: &Member| member.part == Part::Core && token_of(&member.name) == from.name;
            self.known().retain(|member, _| !is_it(member));
            return;
        }
        if from == self.me {
            // One that says goodbye leaves the name to this one.
            if run < self.run && said != Hello::Stops {
                self.elder.store(true, Ordering::Relaxed);
            }
            return;
        }
        self.known().insert(from, Known { heard: Instant::now(), stopped: said == Hello::Stops });
        if said == Hello::New {
            self.say_hello(Hello::Here).await;
        }
    }

    /// Whether another running edge has this edge's name.
    pub(crate) async fn has_namesake(&self) -> bool {
        let Ok(question) = self.letter(&self.me, Question::Status) else { return true };
        let request = self.client.request(self.subject(Some(Whom::Edge(&self.me.name))), question);
        matches!(tokio::time::timeout(Duration::from_millis(500), request).await, Ok(Ok(_)))
    }

    /// Why this one has to end: another edge of its name runs, and was there before.
    pub fn elder(&self) -> Option<String> {
        let name = &self.me.name;
        let there = self.elder.load(Ordering::Relaxed);
        there.then(|| format!("another edge is called {name} and is running: give each its own node.name"))
    }

    async fn answer(&self, to: async_nats::Subject, reply: Reply) {
        let largest = self.client.server_info().max_payload;
        let mut answer = self.letter(&self.me, &reply);
        if answer.as_ref().is_ok_and(|answer| answer.len() > largest) {
            let body = serde_json::json!({
                "code": "too_large", "what": "the response exceeds the maximum inter-node message size",
                "way_out": "request fewer entries (limit)",
            });
            answer = self.letter(&self.me, Reply { status: 413, body });
        }
        let Ok(answer) = answer else { return };
        if let Err(error) = self.client.publish(to, answer).await {
            tracing::debug!(%error, "failed to send a response to another member");
        }
    }

    /// Other members that have something to say to `whom`.
    fn expected(&self, whom: Whom<'_>) -> BTreeSet<Member> {
        let known = self.known();
        // Where nobody is heard it is this member that is cut off, and nothing is known of the others.
        let hears = known.values().any(|known| known.heard.elapsed() < 3 * BEAT);
        let is_meant = |member: &Member| match whom {
            Whom::All => true,
            Whom::Edges => member.part == Part::Edge,
            Whom::Edge(name) => member.part == Part::Edge && member.name == name,
        };
        let is_there = |known: &Known| !known.stopped && (!hears || known.heard.elapsed() < self.gone_after);
        known.iter().filter(|(m, k)| is_meant(m) && is_there(k)).map(|(m, _)| m.clone()).collect()
    }

    /// Names of the edges that are there, this one among them.
    pub fn edges(&self) -> BTreeSet<String> {
        let mut edges: BTreeSet<String> =
            self.expected(Whom::Edges).into_iter().map(|member| member.name).collect();
        edges.insert(self.me.name.clone());
        edges
    }

    /// Members that were there not long ago, and since when they are silent; `true`: they said that they stop.
    pub fn remembered(&self) -> Vec<(Member, Duration, bool)> {
        self.known().iter().map(|(m, k)| (m.clone(), k.heard.elapsed(), k.stopped)).collect()
    }

    /// Asks other members, and waits until all have answered, at most for `patience`.
    pub async fn ask(&self, whom: Whom<'_>, question: &Question, patience: Duration) -> Heard {
        let mut waits = self.expected(whom);
        let mut heard = Heard::default();
        let asked = async {
            let inbox = self.client.new_inbox();
            let answers = self.client.subscribe(inbox.clone()).await.map_err(|e| e.to_string())?;
            let question = self.letter(&self.me, question)?;
            let sent = self.client.publish_with_reply(self.subject(Some(whom)), inbox, question).await;
            sent.map(|()| answers).map_err(|e| e.to_string())
        };
        if !waits.is_empty() {
            match asked.await {
                Ok(mut answers) => {
                    let collect = async {
                        while !waits.is_empty()
                            && let Some(message) = answers.next().await
                        {
                            // Without subscribers the server says so, and there is nothing to read.
                            let letter = serde_json::from_slice::<Letter<Reply>>(&message.payload);
                            if let Ok(Letter { from, said, .. }) = letter {
                                waits.remove(&from);
                                heard.replies.insert(from, said);
                            }
                        }
                    };
                    // Those that are still waited for are named below.
                    tokio::time::timeout(patience, collect).await.unwrap_or_default();
                }
                Err(error) => tracing::warn!(error, "failed to send a request to other members"),
            }
        }
        heard.silent = waits.into_iter().collect();
        heard
    }
}
