//! What each tenant's devices and topics have done recently on this node, in a fixed amount of memory.
//!
//! Shards and handshakes only add to an inbox. The admin layer moves its entries to the tables.

mod device;
mod table;

pub use device::{Certificate, Device, Event, Happening};

use self::table::{Entry, Table};
use mast_base::sync::lock;
use mast_core::activity::{Activity, Kind, Publication, Publications, short_name};
use mast_core::identity::HTTP_CLIENT_PREFIX;
use mast_core::ids::TenantId;
use mast_core::time::Wall;
use std::collections::{BTreeMap, HashMap};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::Notify;

/// The most entries in the inbox, and the number at which it asks to be emptied.
const MAX_INBOX: usize = 32_768;
const INBOX_WAKE: usize = 512;
/// Recent counts lose 63 percent of their weight in this time.
const DECAY_MS: f64 = 60_000.0;
/// Eviction frees the tables down to this percentage of their budget.
const EVICT_TO_PERCENT: usize = 85;

/// Counts in which older events weigh less. At a steady rate, they equal those of one minute.
#[derive(Clone, Copy, Debug, Default)]
pub struct Recent {
    messages: f32,
    bytes: f32,
    at: Wall,
}

impl Recent {
    fn decayed(self, now: Wall) -> (f32, f32) {
        let weight = (-(now.millis_since(self.at) as f64) / DECAY_MS).exp() as f32;
        (self.messages * weight, self.bytes * weight)
    }

    fn add(&mut self, now: Wall, messages: u64, bytes: u64) {
        let (former_messages, former_bytes) = self.decayed(now);
        *self = Recent {
            messages: former_messages + messages as f32,
            bytes: former_bytes + bytes as f32,
            at: now.max(self.at),
        };
    }

    /// Messages and bytes.
    pub fn at(self, now: Wall) -> (u64, u64) {
        let (messages, bytes) = self.decayed(now);
        (messages.round() as u64, bytes.round() as u64)
    }

    /// The time of the latest event.
    pub const fn last(self) -> Wall {
        self.at
    }
}

/// Estimates of what was published to a topic.
#[derive(Clone, Copy, Debug, Default)]
pub struct Topic {
    messages: u64,
    bytes: u64,
    recent: Recent,
}

impl Topic {
    fn add(&mut self, at: Wall, messages: u64, bytes: u64) {
        self.messages += messages;
        self.bytes += bytes;
        self.recent.add(at, messages, bytes);
    }

    /// Messages and bytes since the topic entered the table.
    pub const fn totals(&self) -> (u64, u64) {
        (self.messages, self.bytes)
    }

    pub const fn recent(&self) -> Recent {
        self.recent
    }
}

impl Entry for Topic {
    fn heap_bytes(&self) -> usize {
        0
    }

    fn worth(&self) -> u64 {
        self.recent.at.0
    }
}

/// One tenant's tables.
#[derive(Default)]
pub struct Tables {
    devices: Table<Box<Device>>,
    topics: Table<Topic>,
}

impl Tables {
    pub const fn devices(&self) -> &BTreeMap<Box<str>, Box<Device>> {
        self.devices.entries()
    }

    pub const fn topics(&self) -> &BTreeMap<Box<str>, Topic> {
        self.topics.entries()
    }
}

enum Input {
    Shard(Activity),
    Publication(Publication),
    Certificate(TenantId, Box<str>, Wall, Certificate),
    Refusal(TenantId, Box<str>, Wall, Happening),
}

#[derive(Default)]
struct Tenants {
    tables: HashMap<TenantId, Tables>,
    bytes: usize,
}

impl Tenants {
    fn add(&mut self, input: Input) {
        let (Input::Shard(Activity { tenant, .. })
        | Input::Publication(Publication { tenant, .. })
        | Input::Certificate(tenant, ..)
        | Input::Refusal(tenant, ..)) = &input;
        let Tables { devices, topics } = self.tables.entry(*tenant).or_default();
        self.bytes -= devices.bytes() + topics.bytes();
        match input {
            Input::Publication(Publication { client, topic, messages, bytes, at, .. }) => {
                if !client.starts_with(HTTP_CLIENT_PREFIX) {
                    devices.update(client, |device| device.note_topic(&topic, messages, at));
                }
                topics.update(topic, |topic| topic.add(at, messages, bytes));
            }
            Input::Certificate(_, client, at, certificate) => {
                devices.update(client, |device| device.expect_certificate(certificate, at));
            }
            Input::Refusal(_, client, at, refusal) => {
                devices.update(client, |device| device.add(at, refusal))
            }
            Input::Shard(Activity { name, at, kind, .. }) => match kind {
                Kind::Connected { user, address, version, is_resumed } => {
                    devices.update(name, |device| {
                        device.add(at, Happening::Connected { user, address, version, is_resumed })
                    });
                }
                Kind::Disconnected(how) => {
                    devices.update(name, |device| device.add(at, Happening::Disconnected(how)))
                }
                Kind::Traffic(counts) => devices.update(name, |device| device.count(at, counts)),
                Kind::Published { messages, bytes } => {
                    topics.update(name, |topic| topic.add(at, messages, bytes))
                }
            },
        }
        self.bytes += devices.bytes() + topics.bytes();
    }

    /// Shrinks the largest tables to one size, so that a tenant cannot displace a smaller one's entries.
    fn shrink_to(&mut self, budget: usize) {
        let mut sizes =
            Vec::from_iter(self.tables.values().flat_map(|own| [own.devices.bytes(), own.topics.bytes()]));
        sizes.sort_unstable();
        let (mut left, mut limit) = (budget, budget);
        for (index, size) in sizes.iter().enumerate() {
            limit = left / (sizes.len() - index);
            if *size > limit {
                break;
            }
            left -= size;
        }
        self.tables.retain(|_, own| own.devices.shrink_to(limit) + own.topics.shrink_to(limit) > 0);
        self.bytes = self.tables.values().map(|own| own.devices.bytes() + own.topics.bytes()).sum();
    }
}

/// The activity of all tenants.
pub struct ActivityLog {
    inbox: Mutex<Vec<Input>>,
    filling: Notify,
    /// Entries for which the inbox had no room.
    skipped: AtomicU64,
    tenants: Mutex<Tenants>,
    unrouted: Mutex<BTreeMap<TenantId, u64>>,
    max_bytes: usize,
}

impl ActivityLog {
    /// Takes a share of a memory budget in bytes.
    pub fn for_budget(budget: u64) -> ActivityLog {
        ActivityLog::new((budget / 64).clamp(512 << 10, 64 << 20) as usize)
    }

    fn new(max_bytes: usize) -> ActivityLog {
        let (inbox, filling, skipped, tenants) = Default::default();
        ActivityLog { inbox, filling, skipped, tenants, unrouted: Mutex::default(), max_bytes }
    }

    fn push(&self, inputs: impl ExactSizeIterator<Item = Input>) {
        let mut inbox = lock(&self.inbox);
        let room = MAX_INBOX - inbox.len();
        self.skipped.fetch_add(inputs.len().saturating_sub(room) as u64, Ordering::Relaxed);
        inbox.extend(inputs.take(room));
        if inbox.len() >= INBOX_WAKE {
            self.filling.notify_one();
        }
    }

    pub fn add_from_shard(&self, activity: Vec<Activity>) {
        self.push(activity.into_iter().map(Input::Shard));
    }

    pub fn add_publications(&self, publications: Publications) {
        self.push(publications.samples.into_iter().map(Input::Publication));
        for (tenant, count) in publications.unrouted {
            *lock(&self.unrouted).entry(tenant).or_default() += count;
        }
    }

    /// By tenant: the messages that nobody received or stored, since the start.
    pub fn unrouted(&self) -> BTreeMap<TenantId, u64> {
        lock(&self.unrouted).clone()
    }

    /// Notes the certificate of a connection that is about to reach its shard.
    pub fn add_certificate(&self, tenant: TenantId, client: &str, at: Wall, certificate: Certificate) {
        self.push(std::iter::once(Input::Certificate(tenant, short_name(client).into(), at, certificate)));
    }

    pub fn add_refusal(&self, tenant: TenantId, client: &str, at: Wall, refusal: Happening) {
        self.push(std::iter::once(Input::Refusal(tenant, short_name(client).into(), at, refusal)));
    }

    /// Waits until the inbox is filling up.
    pub async fn filling(&self) {
        self.filling.notified().await;
    }

    pub fn skipped(&self) -> u64 {
        self.skipped.load(Ordering::Relaxed)
    }

    /// Empties the inbox, and reads the tables.
    pub fn read<R>(&self, read: impl FnOnce(&HashMap<TenantId, Tables>) -> R) -> R {
        let mut tenants = lock(&self.tenants);
        let inputs = std::mem::take(&mut *lock(&self.inbox));
        for input in inputs {
            tenants.add(input);
            if tenants.bytes > self.max_bytes {
                tenants.shrink_to(self.max_bytes / 100 * EVICT_TO_PERCENT);
            }
        }
        read(&tenants.tables)
    }

    /// Forgets a client, and the topics that match a filter.
    pub fn erase(&self, tenant: TenantId, client: Option<&str>, filter: Option<&str>) {
        self.read(|_| ());
        let tenants = &mut *lock(&self.tenants);
        let Some(Tables { devices, topics }) = tenants.tables.get_mut(&tenant) else { return };
        tenants.bytes -= devices.bytes() + topics.bytes();
        devices.remove_if(|name| client.is_some_and(|client| name == short_name(client)));
        if let Some(filter) = filter {
            devices.update_all(|device| device.forget_topics(filter));
        }
        topics.remove_if(|topic| filter.is_some_and(|filter| mast_core::topic::matches(filter, topic)));
        tenants.bytes += devices.bytes() + topics.bytes();
    }

    pub fn forget(&self, tenant: TenantId) {
        lock(&self.unrouted).remove(&tenant);
        self.read(|_| ());
        let mut tenants = lock(&self.tenants);
        tenants.bytes -=
            tenants.tables.remove(&tenant).map_or(0, |own| own.devices.bytes() + own.topics.bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mast_core::admin_request::Disconnected;

    #[test]
    fn a_flood_of_names_displaces_neither_another_tenant_nor_a_device_that_has_connected() {
        let log = ActivityLog::new(100_000);
        let entry = |tenant, name: &str, at, kind| {
            vec![Activity { tenant: TenantId(tenant), name: name.into(), at: Wall(at), kind }]
        };
        for tenant in [0, 1] {
            log.add_from_shard(entry(tenant, "real", 1, Kind::Disconnected(Disconnected::Lost)));
        }
        log.add_from_shard(entry(0, "rare", 1, Kind::Published { messages: 1, bytes: 1 }));
        for n in 2..10_000 {
            log.add_from_shard(entry(1, &format!("t/{n}"), n, Kind::Published { messages: 1, bytes: 1 }));
            let refusal =
                Happening::Refused { user: None, address: None, reason: Box::new("wrong password".into()) };
            log.add_refusal(TenantId(1), &format!("guess-{n}"), Wall(n), refusal);
        }
        log.read(|tenants| {
            assert!(tenants.values().all(|own| own.devices().contains_key("real")));
            assert!(tenants[&TenantId(0)].topics().contains_key("rare"));
            assert!(
                tenants[&TenantId(1)].topics().contains_key("t/9999")
                    && !tenants[&TenantId(1)].topics().contains_key("t/2")
            );
        });
        assert!(lock(&log.tenants).bytes <= 100_000);
    }
}
