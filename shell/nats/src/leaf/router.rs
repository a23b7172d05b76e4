//! An edge's own subscriptions, its connections, and which of them is its home. This file performs no I/O.

use super::Purpose;
use super::peer::Peer;
use super::protocol::restore_subject;
use super::subjects::Subjects;
use async_nats::Message;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::mpsc;

#[derive(Debug)]
pub(super) struct Router {
    purpose: Purpose,
    subscribers: Subjects<mpsc::Sender<Message>>,
    /// The subjects that the home knows of, each with its number of subscribers.
    announced: BTreeMap<String, usize>,
    /// Counts lost messages.
    missed: Arc<AtomicU64>,
    /// Spreads the edges of a failed core node over the others.
    random: u64,
    /// By server name.
    peers: BTreeMap<String, Arc<Peer>>,
    home: Option<Arc<Peer>>,
    /// The servers to which the store wants a shortcut.
    pub shortcuts: BTreeSet<String>,
    /// The server that becomes the home once it is connected.
    next_home: Option<String>,
}

impl Router {
    pub fn new(purpose: Purpose, missed: Arc<AtomicU64>, random: u64) -> Router {
        Router {
            purpose,
            subscribers: Subjects::default(),
            announced: BTreeMap::new(),
            missed,
            random,
            peers: BTreeMap::new(),
            home: None,
            shortcuts: BTreeSet::new(),
            next_home: None,
        }
    }

    pub const fn home(&self) -> Option<&Arc<Peer>> {
        self.home.as_ref()
    }

    pub fn lacks_home(&self) -> bool {
        self.purpose == Purpose::Everything && self.home.is_none()
    }

    fn is_home(&self, peer: &Arc<Peer>) -> bool {
        self.home.as_ref().is_some_and(|home| Arc::ptr_eq(home, peer))
    }

    /// The connection to a server, unless that is the home.
    pub fn shortcut(&self, server: &str) -> Option<&Arc<Peer>> {
        self.peers.get(server).filter(|peer| !self.is_home(peer))
    }

    /// The servers that are wanted besides the home, and not connected.
    pub fn missing(&self) -> BTreeSet<String> {
        let wanted = self.shortcuts.iter().chain(&self.next_home);
        wanted.filter(|server| !self.peers.contains_key(*server)).cloned().collect()
    }

    pub fn needs(&self, peer: &Arc<Peer>) -> bool {
        self.is_home(peer) || self.shortcuts.contains(&peer.name)
    }

    /// Adds a connection, unless its server has one already. Returns whether it did.
    pub fn add(&mut self, peer: &Arc<Peer>) -> bool {
        if self.peers.contains_key(&peer.name) {
            return false;
        }
        self.peers.insert(peer.name.clone(), Arc::clone(peer));
        self.choose_home();
        true
    }

    pub fn peers(&self) -> impl Iterator<Item = &Arc<Peer>> {
        self.peers.values()
    }

    fn close(&self, peer: &Peer) {
        self.missed.fetch_add(peer.close(), Ordering::Relaxed);
    }

    /// Closes a connection. Returns whether it was the home.
    pub fn remove(&mut self, peer: &Arc<Peer>) -> bool {
        self.close(peer);
        self.peers.retain(|_, other| !Arc::ptr_eq(other, peer));
        let was_home = self.home.take_if(|home| Arc::ptr_eq(home, peer)).is_some();
        self.choose_home();
        was_home
    }

    pub fn close_all(&mut self) {
        self.home = None;
        std::mem::take(&mut self.peers).values().for_each(|peer| self.close(peer));
    }

    pub fn set_next_home(&mut self, server: Option<String>) {
        self.next_home = server;
        self.choose_home();
    }

    fn choose_home(&mut self) {
        let next = self.next_home.as_ref().and_then(|server| self.peers.get(server));
        let any = if self.lacks_home() {
            self.peers.values().nth(self.random as usize % self.peers.len().max(1))
        } else {
            None
        };
        let Some(chosen) = next.or(any).filter(|peer| !self.is_home(peer)).cloned() else { return };
        self.announced.keys().for_each(|subject| chosen.send_line("LS+", subject));
        // Closing withdraws the subscriptions.
        if let Some(former) = self.home.replace(chosen) {
            self.close(&former);
            self.peers.remove(&former.name);
        }
    }

    /// Asks the cluster for the messages of a subject.
    pub fn announce(&mut self, subject: &str) {
        let count = self.announced.entry(subject.to_owned()).or_default();
        *count += 1;
        if *count == 1 {
            self.home.iter().for_each(|home| home.send_line("LS+", subject));
        }
    }

    pub fn withdraw(&mut self, subject: &str) {
        let Some(count) = self.announced.get_mut(subject) else { return };
        *count -= 1;
        if *count == 0 {
            self.announced.remove(subject);
            self.home.iter().for_each(|home| home.send_line("LS-", subject));
        }
    }

    pub fn subscribe(&mut self, subject: &str, subscriber: mpsc::Sender<Message>) {
        self.subscribers.edit(subject, |subscribers| subscribers.push(subscriber));
    }

    /// Removes the subscribers of a subject that have closed their channel.
    pub fn unsubscribe(&mut self, subject: &str) {
        self.subscribers
            .edit(subject, |subscribers| subscribers.retain(|subscriber| !subscriber.is_closed()));
    }

    pub fn has_subscriber(&self, subject: &str) -> bool {
        let mut found = false;
        self.subscribers.for_each(subject, &mut |_| found = true);
        found
    }

    /// Passes a message to this edge's subscribers.
    pub fn deliver(&self, mut message: Message) {
        let inbox = restore_subject(&mut message);
        let subject = inbox.as_deref().unwrap_or(message.subject.as_str());
        let pass = |subscriber: &mpsc::Sender<Message>, message| {
            if let Err(mpsc::error::TrySendError::Full(_)) = subscriber.try_send(message) {
                self.missed.fetch_add(1, Ordering::Relaxed);
            }
        };
        // The last subscriber, usually the only one, needs no copy.
        let mut last = None;
        self.subscribers.for_each(subject, &mut |subscriber| {
            if let Some(earlier) = last.replace(subscriber) {
                pass(earlier, message.clone());
            }
        });
        if let Some(last) = last {
            pass(last, message);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt as _;

    fn output(peer: &Peer) -> Option<String> {
        peer.next_output().now_or_never().map(|bytes| String::from_utf8(bytes.unwrap_or_default()).unwrap())
    }

    #[test]
    fn subscriptions_are_on_the_home_alone_and_follow_it() {
        let mut router = Router::new(Purpose::Everything, Arc::default(), 0);
        let [a, b, c] = ["a", "b", "c"].map(|name| Arc::new(Peer::new(name.to_owned())));
        ["x", "x", "y"].iter().for_each(|subject| router.announce(subject));
        assert!(router.add(&a) && router.add(&b) && !router.add(&Arc::new(Peer::new("a".to_owned()))));
        ["x", "y"].iter().for_each(|subject| router.withdraw(subject));
        assert_eq!(
            [output(&a).as_deref(), output(&b).as_deref()],
            [Some("LS+ x\r\nLS+ y\r\nLS- y\r\n"), None]
        );

        assert!(router.remove(&a));
        assert_eq!(output(&b).as_deref(), Some("LS+ x\r\n"));
        router.set_next_home(Some("c".to_owned()));
        assert_eq!(router.missing(), BTreeSet::from(["c".to_owned()]));
        router.add(&c);
        assert_eq!([output(&b).as_deref(), output(&c).as_deref()], [Some(""), Some("LS+ x\r\n")]);
    }
}
