//! Keeps an edge's connections open, and moves their bytes.

use super::Leaf;
use super::dial::{DialError, Opened};
use super::peer::Peer;
use super::protocol::Operation;
use super::wire::{Reader, Writer};
use mast_base::sync::lock;
use mast_base::task;
use std::io;
use std::mem::discriminant;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

/// A connection without incoming bytes is pinged at this interval, and closed after this many. That is no sooner than a leader
/// election, because reconnecting would make a merely slow server even slower.
const PING_INTERVAL: Duration = Duration::from_secs(1);
const MAX_SILENT_INTERVALS: u32 = 5;
/// The least time between two rounds of dialling.
const ROUND_PAUSE: Duration = Duration::from_millis(200);
/// The time for a server's greeting, and the pause before missing shortcuts are dialled again. Both double after a failed round.
const FIRST_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_GREETING_DOUBLINGS: u32 = 2;
const MAX_PAUSE_DOUBLINGS: u32 = 5;
const TLS_REFRESH_INTERVAL: Duration = Duration::from_secs(2);

/// The connections belong to the task with the latest turn. Dropping that turn gives them back to the one before.
pub(super) struct Turn {
    leaf: Arc<Leaf>,
    number: u64,
}

impl Turn {
    pub fn take(leaf: Arc<Leaf>) -> Turn {
        let mut number = 0;
        leaf.turns.send_modify(|turns| {
            number = turns.last().map_or(0, |last| last + 1);
            turns.push(number);
        });
        lock(&leaf.router).close_all();
        Turn { leaf, number }
    }

    pub async fn run(self) {
        let mut turns = self.leaf.turns.subscribe();
        let is_current = |turns: &Vec<u64>| turns.last() == Some(&self.number);
        loop {
            tokio::select! {
                biased;
                _ = async { turns.wait_for(|turns| !is_current(turns)).await.is_ok() } => {}
                _ = async { tokio::join!(self.leaf.keep_home(), self.leaf.open_shortcuts()) } => {}
            }
            drop(turns.wait_for(is_current).await);
            // The process is probably about to stop.
            sleep(ROUND_PAUSE).await;
        }
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.leaf.turns.send_modify(|turns| turns.retain(|number| *number != self.number));
    }
}

/// The tasks of open connections, which end when this is dropped.
#[derive(Default)]
struct Tasks(Vec<JoinHandle<()>>);

impl Drop for Tasks {
    fn drop(&mut self) {
        self.0.iter().for_each(JoinHandle::abort);
    }
}

/// A connection that the router knows until this is dropped.
struct Registered {
    leaf: Arc<Leaf>,
    peer: Arc<Peer>,
}

impl Drop for Registered {
    fn drop(&mut self) {
        lock(&self.leaf.router).remove(&self.peer);
        self.leaf.changed.send_replace(());
    }
}

impl Leaf {
    async fn keep_home(self: &Arc<Leaf>) {
        let mut tasks = Tasks::default();
        let mut changes = self.changed.subscribe();
        let mut failed_rounds = 0;
        loop {
            if !lock(&self.router).lacks_home() {
                failed_rounds = 0;
                lock(&self.failures).clear();
                drop(timeout(TLS_REFRESH_INTERVAL, changes.changed()).await);
                // The files may be unusable by the time that they are needed.
                self.settings.tls.iter().for_each(|tls| drop(tls()));
                continue;
            }
            let addresses = lock(&self.addresses).all();
            for address in addresses {
                if let Err(error) = self.open(&address, failed_rounds, &mut tasks).await {
                    self.report(&address, error);
                }
                if !lock(&self.router).lacks_home() {
                    break;
                }
            }
            failed_rounds = failed_rounds.saturating_add(1);
            sleep(ROUND_PAUSE).await;
        }
    }

    async fn open_shortcuts(self: &Arc<Leaf>) {
        let mut tasks = Tasks::default();
        let mut changes = self.changed.subscribe();
        let mut failed_rounds = 0;
        loop {
            let missing = lock(&self.router).missing();
            if missing.is_empty() || lock(&self.router).lacks_home() {
                failed_rounds = 0;
                drop(changes.changed().await);
                continue;
            }
            // After many failures, the server may have another's former address.
            let addresses = if failed_rounds < MAX_PAUSE_DOUBLINGS {
                lock(&self.addresses).likely_for(&missing)
            } else {
                lock(&self.addresses).all()
            };
            for address in addresses {
                if lock(&self.router).missing().is_empty() {
                    break;
                }
                if let Err(error) = self.open(&address, failed_rounds, &mut tasks).await {
                    mast_base::debug!(address, %error, "failed to open a shortcut to a core node");
                }
            }
            sleep(ROUND_PAUSE).await;
            let pause = FIRST_TIMEOUT * (1 << failed_rounds.min(MAX_PAUSE_DOUBLINGS));
            let wants_others = async {
                while lock(&self.router).missing() == missing {
                    drop(changes.changed().await);
                }
            };
            failed_rounds =
                if timeout(pause, wants_others).await.is_ok() { 0 } else { failed_rounds.saturating_add(1) };
        }
    }

    /// Keeps an address's failure, and logs it if it is of a new kind. Its text may name the current time.
    fn report(&self, address: &str, error: DialError) {
        let mut failures = lock(&self.failures);
        match (failures.get(address), &error) {
            (Some(DialError::Io(last)), DialError::Io(new)) if last.kind() == new.kind() => {}
            (Some(DialError::Refused(last)), DialError::Refused(new))
                if discriminant(last) == discriminant(new) => {}
            (_, DialError::Io(error)) => mast_base::info!(address, %error, "cannot connect to a core node"),
            (_, DialError::Refused(mismatch)) => {
                mast_base::error!("{}", (self.settings.explain)(address, mismatch))
            }
        }
        failures.insert(address.to_owned(), error);
    }

    async fn open(
        self: &Arc<Leaf>,
        address: &str,
        failed_rounds: u32,
        tasks: &mut Tasks,
    ) -> Result<(), DialError> {
        let limit = FIRST_TIMEOUT * (1 << failed_rounds.min(MAX_GREETING_DOUBLINGS));
        let dialled = self.settings.dial(address, &self.name, limit).await;
        let Opened { peer, mut wire, announced } =
            dialled.inspect_err(|_| lock(&self.addresses).try_last(address))?;
        lock(&self.addresses).set_announced(&announced);
        lock(&self.addresses).answered(address, &peer.name);
        if !lock(&self.router).add(&peer) {
            wire.writer.close().await;
            return Ok(());
        }
        mast_base::debug!(address, core = peer.name, "connected to a core node");
        let registered = Registered { leaf: Arc::clone(self), peer };
        self.changed.send_replace(());
        let address = address.to_owned();
        tasks.0.retain(|task| !task.is_finished());
        tasks.0.push(task::spawn(async move {
            let has_read = AtomicBool::new(false);
            let ended = tokio::select! {
                biased;
                ended = registered.write(&mut wire.writer) => ended,
                ended = registered.read(&mut wire.reader, &has_read) => ended,
                ended = watch(&registered.peer, &has_read) => ended,
                () = registered.until_unneeded() => Ok(()),
            };
            if let Err(error) = ended {
                registered.failed(&address, &error);
            }
            drop(registered);
            wire.writer.close().await;
        }));
        Ok(())
    }
}

impl Registered {
    async fn write(&self, writer: &mut Writer) -> io::Result<()> {
        while let Some(bytes) = self.peer.next_output().await {
            writer.write(&bytes).await?;
        }
        Ok(())
    }

    async fn read(&self, reader: &mut Reader, has_read: &AtomicBool) -> io::Result<()> {
        let Registered { leaf, peer } = self;
        loop {
            while let Some(operation) = reader.next()? {
                match operation {
                    Operation::Message(message) => lock(&leaf.router).deliver(message),
                    Operation::Subscribe(interest) => {
                        peer.add_interest(&interest).map_err(io::Error::other)?
                    }
                    Operation::Unsubscribe(interest) => peer.remove_interest(&interest),
                    Operation::Irrelevant => {}
                    Operation::Ping => peer.ping_received(),
                    Operation::Pong => peer.pong_received(),
                    Operation::Info(info) => {
                        lock(&leaf.addresses).set_announced(&info.leafnode_urls.unwrap_or_default())
                    }
                    Operation::Error(text) => return Err(io::Error::other(text)),
                }
            }
            reader.fill().await?;
            has_read.store(true, Ordering::Relaxed);
        }
    }

    /// Resolves once the connection is not needed, and the server has all that was sent on it.
    async fn until_unneeded(&self) {
        let is_needed = || lock(&self.leaf.router).needs(&self.peer);
        let mut changes = self.leaf.changed.subscribe();
        loop {
            while is_needed() {
                drop(changes.changed().await);
            }
            drop(self.peer.ping().await);
            if !is_needed() {
                return;
            }
        }
    }

    fn failed(&self, address: &str, error: &io::Error) {
        lock(&self.leaf.addresses).try_last(address);
        let core = &self.peer.name;
        if lock(&self.leaf.router).remove(&self.peer) {
            mast_base::info!(core, address, %error, "lost the connection to a core node; reconnecting");
        } else {
            mast_base::debug!(core, address, %error, "lost a shortcut to a core node");
        }
    }
}

/// Fails once the server is silent. It counts intervals, so a pause of this process is not taken for the server's.
async fn watch(peer: &Peer, has_read: &AtomicBool) -> io::Result<()> {
    let mut silent_intervals = 0;
    while silent_intervals < MAX_SILENT_INTERVALS {
        sleep(PING_INTERVAL).await;
        if has_read.swap(false, Ordering::Relaxed) {
            silent_intervals = 0;
        } else {
            silent_intervals += 1;
        }
        if silent_intervals > 0 || peer.has_unconfirmed() {
            drop(peer.ping());
        }
    }
    Err(io::Error::new(io::ErrorKind::TimedOut, "the server does not answer pings"))
}
