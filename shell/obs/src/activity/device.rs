//! The recent events and the traffic of one client ID.

use super::Recent;
use super::table::Entry;
use mast_core::activity::Counts;
use mast_core::admin_request::Disconnected;
use mast_core::codec::Version;
use mast_core::time::Wall;
use std::net::IpAddr;

const MAX_EVENTS: usize = 20;
/// Refusals leave room for the connections before them.
const MAX_REFUSALS: usize = 10;

const MAX_TOPICS: usize = 8;

/// A topic that a device has published to.
#[derive(Clone, Debug)]
pub struct PublishedTopic {
    pub topic: Box<str>,
    /// An estimate.
    pub messages: u64,
    pub last: Wall,
}

/// A client certificate.
#[derive(Clone, Debug)]
pub struct Certificate {
    pub subject: Box<str>,
    pub expires: Wall,
}

/// A refusal's reason is boxed twice, so that every event fits into 64 bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Happening {
    Connected { user: Option<Box<str>>, address: Option<IpAddr>, version: Version, is_resumed: bool },
    Disconnected(Disconnected),
    Refused { user: Option<Box<str>>, address: Option<IpAddr>, reason: Box<Box<str>> },
}

#[derive(Clone, Debug)]
pub struct Event {
    /// The time of its last occurrence.
    pub at: Wall,
    /// Equal refusals in a row are one event.
    pub count: u32,
    pub what: Happening,
}

impl Event {
    const fn is_refusal(&self) -> bool {
        matches!(self.what, Happening::Refused { .. })
    }

    /// The user name that the client logged in with, or tried to.
    pub fn user(&self) -> Option<&str> {
        match &self.what {
            Happening::Connected { user, .. } | Happening::Refused { user, .. } => user.as_deref(),
            Happening::Disconnected(_) => None,
        }
    }
}

/// It fits into 64 bytes.
#[derive(Clone, Debug, Default)]
pub struct Device {
    /// In the order of arrival.
    events: Box<[Event]>,
    messages_out: u64,
    bytes_in: u64,
    bytes_out: u64,
    recent: Recent,
    details: Option<Box<Details>>,
}

/// Allocated once a device publishes or presents a certificate.
#[derive(Clone, Debug, Default)]
struct Details {
    messages_in: u64,
    /// The latest is last.
    topics: Vec<PublishedTopic>,
    certificate: Option<Box<Certificate>>,
    /// That of a connection that its shard has yet to accept.
    next_certificate: Option<Box<Certificate>>,
    certified_at: Wall,
}

impl Details {
    fn bytes(&self) -> usize {
        let topics = self.topics.iter().map(|known| size_of::<PublishedTopic>() + known.topic.len());
        let certificates = self.certificate.iter().chain(&self.next_certificate);
        let certificates =
            certificates.map(|certificate| size_of::<Certificate>() + certificate.subject.len());
        size_of::<Details>() + topics.chain(certificates).sum::<usize>()
    }
}

impl Device {
    pub fn events(&self) -> &[Event] {
        &self.events
    }

    /// Since the device entered the table.
    pub fn counts(&self) -> Counts {
        Counts {
            messages_in: self.details.as_ref().map_or(0, |details| details.messages_in),
            messages_out: self.messages_out,
            bytes_in: self.bytes_in,
            bytes_out: self.bytes_out,
        }
    }

    /// Both directions together.
    pub const fn recent(&self) -> Recent {
        self.recent
    }

    pub fn topics(&self) -> &[PublishedTopic] {
        self.details.as_ref().map(|details| details.topics.as_slice()).unwrap_or_default()
    }

    /// That of its latest connection.
    pub fn certificate(&self) -> Option<&Certificate> {
        self.details.as_ref()?.certificate.as_deref()
    }

    pub(super) fn expect_certificate(&mut self, certificate: Certificate, at: Wall) {
        let details = self.details.get_or_insert_default();
        details.certified_at = at;
        details.next_certificate = Some(Box::new(certificate));
    }

    pub(super) fn note_topic(&mut self, topic: &str, messages: u64, at: Wall) {
        let topics = &mut self.details.get_or_insert_default().topics;
        let mut entry = match topics.iter().position(|known| *known.topic == *topic) {
            Some(index) => topics.remove(index),
            None => PublishedTopic { topic: topic.into(), messages: 0, last: at },
        };
        entry.messages += messages;
        entry.last = at;
        if topics.len() == MAX_TOPICS {
            topics.remove(0);
        }
        topics.reserve_exact(1);
        topics.push(entry);
    }

    pub(super) fn forget_topics(&mut self, filter: &str) {
        if let Some(details) = &mut self.details {
            details.topics.retain(|known| !mast_core::topic::matches(filter, &known.topic));
        }
    }

    pub(super) fn add(&mut self, at: Wall, what: Happening) {
        // Shards report in batches, so an earlier connection may be reported after a later one's certificate.
        if matches!(what, Happening::Connected { .. })
            && let Some(details) = &mut self.details
            && at >= details.certified_at
        {
            details.certificate = details.next_certificate.take();
        }
        if let Some(last) = self.events.last_mut().filter(|last| last.is_refusal() && last.what == what) {
            (last.at, last.count) = (at, last.count.saturating_add(1));
            return;
        }
        let event = Event { at, count: 1, what };
        let has_many = event.is_refusal()
            && self.events.iter().filter(|event| event.is_refusal()).count() >= MAX_REFUSALS;
        let mut events = std::mem::take(&mut self.events).into_vec();
        if has_many || events.len() >= MAX_EVENTS {
            events.remove(events.iter().position(|event| !has_many || event.is_refusal()).unwrap_or(0));
        }
        events.reserve_exact(1);
        events.push(event);
        self.events = events.into_boxed_slice();
    }

    pub(super) fn count(&mut self, at: Wall, more: Counts) {
        if more.messages_in > 0 {
            self.details.get_or_insert_default().messages_in += more.messages_in;
        }
        self.messages_out += more.messages_out;
        self.bytes_in += more.bytes_in;
        self.bytes_out += more.bytes_out;
        self.recent.add(at, more.messages_in + more.messages_out, more.bytes_in + more.bytes_out);
    }
}

/// Boxed, because up to half of the places in a table are unused.
impl Entry for Box<Device> {
    fn heap_bytes(&self) -> usize {
        let text = |event: &Event| match &event.what {
            Happening::Refused { reason, .. } => size_of::<Box<str>>() + reason.len(),
            _ => 0,
        };
        self.events
            .iter()
            .map(|event| size_of::<Event>() + text(event) + event.user().map_or(0, |user| user.len() + 16))
            .chain(self.details.as_deref().map(Details::bytes))
            .chain([size_of::<Device>()])
            .sum()
    }

    /// Anyone can try client IDs, so those that were only ever refused go first.
    fn worth(&self) -> u64 {
        let last = self.events.last().map_or(Wall(0), |event| event.at).max(self.recent.last());
        let is_real = self.counts() != Counts::default() || !self.events.iter().all(Event::is_refusal);
        last.0 | u64::from(is_real) << 63
    }
}
