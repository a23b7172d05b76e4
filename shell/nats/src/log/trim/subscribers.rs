//! Finds the messages that a trim must keep, because a persistent session or a group has not received them yet.
//!
//! It works from the state bucket alone, without asking any shard. For each stored subscription, it reads the session's record
//! and cursor, and the group's record if the subscription is shared. These give the messages that the subscription is [`Owed`].
//! The subscriptions of one filter are then merged.
//!
//! A stored cursor is never ahead of its session, so the result may keep a message too long but never drops one early.

use crate::api::ApiError;
use crate::log::format::names::Streams;
use crate::log::format::slice::Slice;
use crate::log::read::cursor_pages;
use crate::log::read::sessions::key_of;
use crate::log::streams::scan::{Scan, latest};
use crate::wire::Stored;
use bytes::Bytes;
use mast_core::cluster::records::{Owed, StoredSubscription};
use mast_core::store::key::{Key, Space};
use mast_core::topic::split_share;
use std::collections::{BTreeMap, BTreeSet};

/// The messages that subscribers still need, by tenant and filter.
pub(in crate::log) type Subscribers = BTreeMap<String, BTreeMap<String, Owed>>;

/// Adds a subscriber of a filter.
pub(in crate::log) fn add(subscribers: &mut Subscribers, tenant: &str, filter: &str, owed: Owed) {
    let filters = subscribers.entry(tenant.to_owned()).or_default();
    match filters.get_mut(filter) {
        Some(known) => known.merge(owed),
        None => filters.extend([(filter.to_owned(), owed)]),
    }
}

/// The subjects of all subscriptions in the state bucket.
pub(in crate::log) const FILTER_KEYS: &str = "clients.*.*.filter.*";
/// The subjects of all group records in the state bucket.
const GROUP_KEYS: &str = "meta.*.*.group.*";

/// The key of any record of a client.
pub(in crate::log) struct ClientKey {
    pub tenant: Box<str>,
    pub client: Box<str>,
    /// `None` for the records of its session and its cursor.
    filter: Option<Box<str>>,
}

impl ClientKey {
    pub fn of(streams: &Streams, stored: &Stored) -> Option<ClientKey> {
        let key = key_of(&streams.names.state, stored)?;
        let (_, tenant, rest) = key.split()?;
        let rest = std::str::from_utf8(rest).ok()?;
        let (client, filter) = match rest.split_once('\0') {
            Some((client, filter)) => (client, Some(Box::<str>::from(filter))),
            None => (rest, None),
        };
        Some(ClientKey { tenant: tenant.into(), client: client.into(), filter })
    }
}

/// The key of a stored subscription.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::log) struct SubscriptionKey {
    pub tenant: Box<str>,
    pub client: Box<str>,
    pub filter: Box<str>,
}

impl SubscriptionKey {
    /// `None` if `stored` is another kind of record.
    pub fn of(streams: &Streams, stored: &Stored) -> Option<SubscriptionKey> {
        let ClientKey { tenant, client, filter } = ClientKey::of(streams, stored)?;
        Some(SubscriptionKey { tenant, client, filter: filter? })
    }

    /// The filter without the prefix of a shared subscription.
    pub fn topic_filter(&self) -> &str {
        split_share(&self.filter).ok().flatten().map_or(&self.filter, |shared| shared.filter)
    }
}

/// The state bucket, and how current a replica must be for its responses to count.
#[derive(Clone, Copy)]
pub(in crate::log) struct StateBucket<'a> {
    pub streams: &'a Streams,
    /// Any subject that exists in the bucket. Lookups include it, because an empty response does not state the replica's
    /// revision.
    pub existing_subject: &'a str,
    /// Sessions are read as of this revision or a later one.
    pub min_revision: u64,
}

/// The subjects of the two records that show how far a session has got.
struct SessionSubjects {
    session: String,
    cursor: String,
}

/// Reads how far the sessions and groups of a slice of tenants have got.
pub(in crate::log) struct Cursors<'a> {
    bucket: StateBucket<'a>,
    /// The client ID patterns of applications, which have their own backlog limits.
    applications: &'a [Box<str>],
    /// The groups' records, by tenant.
    groups: BTreeMap<String, BTreeMap<Key, Bytes>>,
}

impl<'a> Cursors<'a> {
    /// Reads the groups' records. The slice ends earlier if they are too many.
    ///
    /// Sessions must be read afterwards, and from a replica that is at least as current. A delivery enters the member's cursor
    /// before it leaves the group's, so the other order could miss it in both.
    pub async fn open(
        mut bucket: StateBucket<'a>,
        applications: &'a [Box<str>],
        slice: &mut Slice,
    ) -> Result<Cursors<'a>, ApiError> {
        let streams = bucket.streams;
        let mut scan = Scan::keys(&streams.state, streams.names.in_state(GROUP_KEYS));
        let mut groups = BTreeMap::<String, BTreeMap<Key, Bytes>>::new();
        while let Some(page) = scan.next().await? {
            for stored in page {
                bucket.min_revision = bucket.min_revision.max(stored.seq);
                if let Some(key) = key_of(&streams.names.state, &stored)
                    && let Some((_, tenant, _)) = key.split()
                    && slice.contains(tenant)
                {
                    groups.entry(tenant.to_owned()).or_default().insert(key.clone(), stored.body);
                }
            }
            slice.fit(&mut groups);
        }
        Ok(Cursors { bucket, applications, groups })
    }

    /// What each subscription is owed, given its key and its record. None of these records is newer than `revision`.
    ///
    /// A result is `None` if the session no longer exists, or if no messages are kept for the subscription.
    pub async fn owed(
        &self,
        subscriptions: &[(SubscriptionKey, Bytes)],
        revision: u64,
    ) -> Result<Vec<Option<Owed>>, ApiError> {
        let subjects = Vec::from_iter(subscriptions.iter().map(|(key, _)| self.session_subjects(key)));
        let records = self.read_sessions(&subjects, revision).await?;
        let body_of = |subject: &String| {
            records.get(subject).filter(|stored| !stored.is_removal()).map(|stored| &stored.body[..])
        };
        let owed = subscriptions.iter().zip(&subjects).map(|((key, record), subjects)| {
            let subscription = StoredSubscription {
                client: &key.client,
                session: body_of(&subjects.session)?,
                filter: record,
                cursor: body_of(&subjects.cursor),
                group: self.group_record(key),
            };
            subscription.owed(self.applications)
        });
        Ok(owed.collect())
    }

    fn session_subjects(&self, key: &SubscriptionKey) -> SessionSubjects {
        let subject_in = |space: Space| {
            let record_key = Key::new(space, &key.tenant, &[key.client.as_bytes()]);
            // A client ID that is too long for a subject cannot be looked up, so a valid subject takes its place.
            let subject = self.bucket.streams.names.state.key(&record_key);
            subject.unwrap_or_else(|| self.bucket.existing_subject.to_owned())
        };
        SessionSubjects { session: subject_in(Space::Session), cursor: subject_in(Space::Cursor) }
    }

    /// The latest records of these sessions and their cursors, by subject.
    async fn read_sessions(
        &self,
        subjects: &[SessionSubjects],
        revision: u64,
    ) -> Result<BTreeMap<String, Stored>, ApiError> {
        let StateBucket { streams, existing_subject, min_revision } = self.bucket;
        let revision = revision.max(min_revision);
        let mut distinct = BTreeSet::new();
        for SessionSubjects { session, cursor } in subjects {
            distinct.extend([session.clone(), cursor.clone()]);
        }
        let distinct: Vec<String> = Vec::from_iter(distinct);
        let mut records = latest(&streams.state, &distinct, existing_subject, revision).await?;
        // A session's newest cursor may be in a page that it shares with other sessions.
        cursor_pages::apply(streams, &mut records, existing_subject, revision).await?;
        Ok(records)
    }

    /// The value for [`StoredSubscription::group`]: `None` unless the subscription is shared, and empty if its group has no
    /// record.
    fn group_record(&self, key: &SubscriptionKey) -> Option<&[u8]> {
        let shared = split_share(&key.filter).ok().flatten()?;
        let group = Key::new(Space::Group, &key.tenant, &[shared.group.as_bytes(), shared.filter.as_bytes()]);
        let record = self.groups.get(&*key.tenant).and_then(|groups| groups.get(&group));
        Some(record.map_or(&[][..], |record| &record[..]))
    }
}

/// Reads all subscriptions of a slice's tenants, by tenant name. The slice ends earlier if they are too many.
pub(in crate::log) async fn load(
    bucket: StateBucket<'_>,
    applications: &[Box<str>],
    slice: &mut Slice,
) -> Result<Subscribers, ApiError> {
    let streams = bucket.streams;
    let cursors = Cursors::open(bucket, applications, slice).await?;
    let mut subscribers = Subscribers::new();
    let mut scan = Scan::keys(&streams.state, streams.names.in_state(FILTER_KEYS));
    while let Some(page) = scan.next().await? {
        let newest_revision = page.last().map_or(0, |stored| stored.seq);
        let mut subscriptions = Vec::new();
        for stored in page {
            if !stored.is_removal()
                && let Some(key) = SubscriptionKey::of(streams, &stored)
                && slice.contains(&key.tenant)
            {
                subscriptions.push((key, stored.body));
            }
        }
        let owed = cursors.owed(&subscriptions, newest_revision).await?;
        for ((key, _), owed) in subscriptions.iter().zip(owed) {
            if let Some(owed) = owed {
                add(&mut subscribers, &key.tenant, key.topic_filter(), owed);
            }
        }
        slice.fit(&mut subscribers);
    }
    Ok(subscribers)
}
