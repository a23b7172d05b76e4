//! Determines from the stored sessions which messages are still undelivered. A stored cursor is never ahead of its session,
//! so the result may keep a message too long but never drops one early.
//!
//! `Owed` describes the messages that a filter's subscribers have not received yet.

use super::names::Streams;
use super::scan::{Scan, latest};
use super::sessions::key_of;
use super::slice::Slice;
use crate::api::ApiError;
use bytes::Bytes;
use mast_core::cluster::records::{Owed, StoredSubscription};
use mast_core::store::key::{Key, Space};
use mast_core::topic::split_share;
use std::collections::{BTreeMap, BTreeSet};

/// The messages that subscribers still need, by tenant and filter.
pub(super) type Subscribers = BTreeMap<String, BTreeMap<String, Owed>>;

/// Adds a subscriber of a filter.
pub(super) fn add(subscribers: &mut Subscribers, tenant: &str, filter: &str, owed: Owed) {
    let filters = subscribers.entry(tenant.to_owned()).or_default();
    match filters.get_mut(filter) {
        Some(known) => known.merge(owed),
        None => filters.extend([(filter.to_owned(), owed)]),
    }
}

/// Reads the subscriptions of a slice's tenants, by name. The slice ends earlier if they are too many. `anchor` is any
/// existing key of the state bucket, and sessions are read as of `revision` or later.
pub(super) async fn load(
    streams: &Streams,
    (anchor, revision): (&str, u64),
    applications: &[Box<str>],
    slice: &mut Slice,
) -> Result<Subscribers, ApiError> {
    let (names, mut subscribers) = (&streams.names, Subscribers::new());
    // Groups come first: a delivery leaves a group's cursor only after it has entered the member's.
    let mut scan = Scan::keys(&streams.state, names.in_state("meta.*.*.group.*"));
    let (mut groups, mut newest) = (BTreeMap::<String, BTreeMap<Key, Bytes>>::new(), revision);
    while let Some(page) = scan.next().await? {
        for stored in page {
            newest = newest.max(stored.seq);
            if let Some(key) = key_of(&names.state, &stored)
                && let Some((_, tenant, _)) = key.split().filter(|(_, tenant, _)| slice.contains(tenant))
            {
                groups.entry(tenant.to_owned()).or_default().insert(key.clone(), stored.body);
            }
        }
        slice.fit(&mut groups);
    }
    let mut scan = Scan::keys(&streams.state, names.in_state("clients.*.*.filter.*"));
    while let Some(page) = scan.next().await? {
        // For each subscription in the page: its tenant, client and filter, the subjects of its session and cursor
        // records, and its own record.
        let mut filters = Vec::new();
        for stored in page.iter().filter(|stored| !stored.is_removal()) {
            let key = key_of(&names.state, stored);
            let parts = key.as_ref().and_then(Key::split).filter(|(_, tenant, _)| slice.contains(tenant));
            let Some((_, tenant, rest)) = parts else { continue };
            let Some((client, filter)) =
                std::str::from_utf8(rest).ok().and_then(|rest| rest.split_once('\0'))
            else {
                continue;
            };
            let subjects = [Space::Session, Space::Cursor].map(|space| {
                names
                    .state
                    .key(&Key::new(space, tenant, &[client.as_bytes()]))
                    .unwrap_or_else(|| anchor.to_owned())
            });
            filters.push(([tenant, client, filter].map(str::to_owned), subjects, &stored.body));
        }
        let subjects: BTreeSet<String> =
            filters.iter().flat_map(|(_, subjects, _)| subjects.clone()).collect();
        let records = latest(
            &streams.state,
            &Vec::from_iter(subjects),
            anchor,
            page.last().map_or(0, |stored| stored.seq).max(newest),
        )
        .await?;
        let value = |subject: &String| {
            records.get(subject).filter(|stored| !stored.is_removal()).map(|stored| &stored.body[..])
        };
        for ([tenant, client, filter], [session, cursor], record) in &filters {
            let (Some(session), shared) = (value(session), split_share(filter).ok().flatten()) else {
                continue;
            };
            let group = shared.map(|shared| {
                let key =
                    Key::new(Space::Group, tenant, &[shared.group.as_bytes(), shared.filter.as_bytes()]);
                groups.get(tenant).and_then(|groups| groups.get(&key)).map_or(&[][..], |record| record)
            });
            if let Some(owed) =
                (StoredSubscription { client, session, filter: record, cursor: value(cursor), group })
                    .owed(applications)
            {
                add(&mut subscribers, tenant, shared.map_or(filter, |shared| shared.filter), owed);
            }
        }
        slice.fit(&mut subscribers);
    }
    Ok(subscribers)
}
