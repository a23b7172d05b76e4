//! Moves a feed's consumer to the edge's own core node, its *home*, so that the failure of another node does not stop the
//! feed. nats-server places a consumer on a random replica and takes no preference. So the edge creates further consumers in
//! the background until one lands at home, and only subscribes to that one.

use super::{ConsumerSpec, Running, delete, name_of};
use crate::log::streams::placement::has_current_replica;
use crate::shared::Shared;
use mast_base::task;
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until};

/// A lost home stops the feeds for up to this long before they notice.
const HOME_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The attempts in a row. Each writes twice to JetStream's meta group.
const MAX_ATTEMPTS: u32 = 10;
/// The pause before a round of attempts doubles between these. A consumer that is soon replaced is not worth moving.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_secs(60);
/// How long a core node may still look healthy after it has announced its stop.
const STOPPING_TIME: Duration = Duration::from_secs(10);

/// Keeps [`Shared::home`] current, until the store closes.
pub(crate) async fn watch_home(shared: Arc<Shared>) {
    while !*shared.closed.borrow() {
        let home = shared.feed.connection().home();
        if *shared.home.borrow() != home {
            shared.home.send_replace(home);
        }
        sleep(HOME_POLL_INTERVAL).await;
    }
}

/// Why an attempt gave no consumer.
enum Miss {
    /// It was placed on another core node.
    Elsewhere,
    /// Another attempt would probably fail too.
    NotNow,
}

async fn create_at_home(spec: ConsumerSpec, home: String) -> Result<Running, Miss> {
    let api = &spec.api;
    // The messages that are on their way would cross a slow link twice.
    if api.link().is_some_and(|link| link.is_paced() || !link.stall().is_clear()) {
        return Err(Miss::NotNow);
    }
    let info = api.stream_request("STREAM.INFO", &Value::Null).await;
    if !info.is_ok_and(|info| has_current_replica(&info, &home)) {
        return Err(Miss::NotNow);
    }
    let inbox = api.connection().new_inbox();
    let miss = match spec.request(&inbox).await {
        Ok(Some(host)) if host == home => match spec.subscribe(&inbox).await {
            Ok(messages) => return Ok(spec.attach(&inbox, Some(host), messages).await),
            Err(_) => Miss::NotNow,
        },
        Ok(_) => Miss::Elsewhere,
        Err(_) => Miss::NotNow,
    };
    delete(api, name_of(&inbox));
    Err(miss)
}

/// The attempts to replace one remote consumer.
struct Search {
    home: String,
    /// When the current round starts, and the pause before that.
    due: Instant,
    pause: Duration,
    misses: u32,
    /// If it is dropped, its consumer loses its subscriber and expires.
    attempt: Option<JoinHandle<Result<Running, Miss>>>,
}

impl Search {
    /// Cancelling it loses no progress.
    async fn run(&mut self, spec: &ConsumerSpec) -> Running {
        loop {
            if self.attempt.is_none() {
                sleep_until(self.due).await;
            }
            let home = &self.home;
            let attempt =
                self.attempt.get_or_insert_with(|| task::spawn(create_at_home(spec.clone(), home.clone())));
            let result = attempt.await;
            self.attempt = None;
            self.misses += 1;
            match result {
                Ok(Ok(running)) => return running,
                Ok(Err(Miss::Elsewhere)) if self.misses < MAX_ATTEMPTS => {}
                Ok(Err(_)) | Err(_) => {
                    self.misses = 0;
                    self.pause = (2 * self.pause).min(MAX_PAUSE);
                    self.due = Instant::now() + self.pause;
                }
            }
        }
    }
}

/// Where the current consumer is.
enum Place {
    /// There is no consumer, or the edge has no home.
    Unknown,
    Home,
    Remote(Search),
}

impl Place {
    async fn replacement(&mut self, spec: &ConsumerSpec) -> Running {
        match self {
            Place::Remote(search) => search.run(spec).await,
            Place::Unknown | Place::Home => std::future::pending().await,
        }
    }
}

/// Why the current consumer has to end.
pub(super) enum Move {
    /// This one is at home. It starts at or before the feed's position.
    Home(Box<Running>),
    /// The edge has left the consumer's core node, which has probably failed.
    Away,
}

/// Decides when a feed changes its consumer.
pub(super) struct Homing {
    home: watch::Receiver<Option<String>>,
    /// The server of the current consumer.
    host: Option<String>,
    place: Place,
    /// No search starts before this time.
    not_before: Instant,
}

impl Homing {
    pub fn new(home: watch::Receiver<Option<String>>) -> Homing {
        Homing { home, host: None, place: Place::Unknown, not_before: Instant::now() }
    }

    /// Notes the server of a new consumer, or `None` when a consumer ends.
    pub fn set_host(&mut self, host: Option<String>) {
        self.host = host;
        self.locate();
    }

    /// Keeps the next consumers from returning to a core node that is stopping.
    pub fn host_is_stopping(&mut self) {
        self.not_before = Instant::now() + STOPPING_TIME;
    }

    fn locate(&mut self) {
        let home = self.home.borrow_and_update().clone();
        self.place = match (home, &self.host) {
            (Some(home), Some(host)) if home == *host => Place::Home,
            (Some(home), Some(_)) => {
                let due = self.not_before.max(Instant::now() + FIRST_PAUSE);
                Place::Remote(Search { home, due, pause: FIRST_PAUSE, misses: 0, attempt: None })
            }
            (None, _) | (_, None) => Place::Unknown,
        };
    }

    /// Waits until the consumer has to end. Cancelling it loses no progress.
    pub async fn next_move(&mut self, spec: &ConsumerSpec) -> Move {
        loop {
            tokio::select! {
                biased;
                Ok(()) = self.home.changed() => {}
                running = self.place.replacement(spec) => return Move::Home(Box::new(running)),
            }
            let was_at_home = matches!(self.place, Place::Home);
            self.locate();
            if was_at_home && !matches!(self.place, Place::Home) {
                return Move::Away;
            }
        }
    }
}
