//! Determines from the stored sessions which messages are still undelivered. A stored cursor is never ahead of its session,
//! so the result may keep a message too long but never drops one early.
//!
//! `Owed` describes the messages that a filter's subscribers have not received yet.

use crate::api::ApiError;
use crate::log::format::names::Streams;
use crate::log::format::slice::Slice;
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

/// The key of a stored subscription.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::log) struct SubscriptionKey {
    pub tenant: Box<str>,
    pub client: Box<str>,
    pub filter: Box<str>,
}

impl SubscriptionKey {
    /// Parses any key of a client. The filter is empty for its session and its cursor.
    pub fn of(streams: &Streams, stored: &Stored) -> Option<SubscriptionKey> {
        let key = key_of(&streams.names.state, stored)?;
        let (_, tenant, rest) = key.split()?;
        let rest = std::str::from_utf8(rest).ok()?;
        let (client, filter) = rest.split_once('\0').unwrap_or((rest, ""));
        Some(SubscriptionKey { tenant: tenant.into(), client: client.into(), filter: filter.into() })
    }

    /// The filter without the prefix of a shared subscription.
    pub fn topic_filter(&self) -> &str {
        split_share(&self.filter).ok().flatten().map_or(&self.filter, |shared| shared.filter)
    }
}

/// Reads how far the sessions and groups of a slice have got.
pub(in crate::log) struct Cursors<'a> {
    streams: &'a Streams,
    anchor: &'a str,
    applications: &'a [Box<str>],
    groups: BTreeMap<String, BTreeMap<Key, Bytes>>,
    revision: u64,
}

impl<'a> Cursors<'a> {
    /// Reads the groups. They come first, because a delivery leaves a group's cursor only after it has entered the member's.
    /// `anchor` is any existing key of the state bucket, and sessions are read as of `revision` or later.
    pub async fn open(
        streams: &'a Streams,
        anchor: &'a str,
        mut revision: u64,
        applications: &'a [Box<str>],
        slice: &mut Slice,
    ) -> Result<Cursors<'a>, ApiError> {
        let mut scan = Scan::keys(&streams.state, streams.names.in_state("meta.*.*.group.*"));
        let mut groups = BTreeMap::<String, BTreeMap<Key, Bytes>>::new();
        while let Some(page) = scan.next().await? {
            for stored in page {
                revision = revision.max(stored.seq);
                if let Some(key) = key_of(&streams.names.state, &stored)
                    && let Some((_, tenant, _)) = key.split().filter(|(_, tenant, _)| slice.contains(tenant))
                {
                    groups.entry(tenant.to_owned()).or_default().insert(key.clone(), stored.body);
                }
            }
            slice.fit(&mut groups);
        }
        Ok(Cursors { streams, anchor, applications, groups, revision })
    }

    fn subject(&self, space: Space, key: &SubscriptionKey) -> String {
        let subject = self.streams.names.state.key(&Key::new(space, &key.tenant, &[key.client.as_bytes()]));
        subject.unwrap_or_else(|| self.anchor.to_owned())
    }

    /// What each subscription is owed, given its record. None of the records is newer than `revision`.
    pub async fn owed(
        &self,
        subscriptions: &[(SubscriptionKey, Bytes)],
        revision: u64,
    ) -> Result<Vec<Option<Owed>>, ApiError> {
        let subjects = Vec::from_iter(
            subscriptions
                .iter()
                .map(|(key, _)| [Space::Session, Space::Cursor].map(|space| self.subject(space, key))),
        );
        let distinct = Vec::from_iter(BTreeSet::from_iter(subjects.iter().flatten().cloned()));
        let revision = revision.max(self.revision);
        let mut records = latest(&self.streams.state, &distinct, self.anchor, revision).await?;
        crate::log::read::cursor_pages::apply(self.streams, &mut records, self.anchor, revision).await?;
        let value = |subject: &String| {
            records.get(subject).filter(|stored| !stored.is_removal()).map(|stored| &stored.body[..])
        };
        let owed = subscriptions.iter().zip(&subjects).map(|((key, filter), [session, cursor])| {
            let group = split_share(&key.filter).ok().flatten().map(|shared| {
                let group =
                    Key::new(Space::Group, &key.tenant, &[shared.group.as_bytes(), shared.filter.as_bytes()]);
                self.groups
                    .get(&*key.tenant)
                    .and_then(|groups| groups.get(&group))
                    .map_or(&[][..], |record| record)
            });
            StoredSubscription {
                client: &key.client,
                session: value(session)?,
                filter,
                cursor: value(cursor),
                group,
            }
            .owed(self.applications)
        });
        Ok(owed.collect())
    }
}

/// Reads the subscriptions of a slice's tenants, by name. The slice ends earlier if they are too many. See [`Cursors::open`]
/// for the other arguments.
pub(in crate::log) async fn load(
    streams: &Streams,
    anchor: &str,
    revision: u64,
    applications: &[Box<str>],
    slice: &mut Slice,
) -> Result<Subscribers, ApiError> {
    let cursors = Cursors::open(streams, anchor, revision, applications, slice).await?;
    let mut subscribers = Subscribers::new();
    let mut scan = Scan::keys(&streams.state, streams.names.in_state(FILTER_KEYS));
    while let Some(page) = scan.next().await? {
        let revision = page.last().map_or(0, |stored| stored.seq);
        let subscriptions =
            Vec::from_iter(page.into_iter().filter(|stored| !stored.is_removal()).filter_map(|stored| {
                Some((
                    SubscriptionKey::of(streams, &stored).filter(|key| slice.contains(&key.tenant))?,
                    stored.body,
                ))
            }));
        let owed = cursors.owed(&subscriptions, revision).await?;
        for ((key, _), owed) in subscriptions.iter().zip(owed) {
            if let Some(owed) = owed {
                add(&mut subscribers, &key.tenant, key.topic_filter(), owed);
            }
        }
        slice.fit(&mut subscribers);
    }
    Ok(subscribers)
}
