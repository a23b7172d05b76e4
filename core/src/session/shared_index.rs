//! Finds a session's replays and group memberships without visiting all its subscriptions.

use super::subscription::Subscription;
use crate::history;
use crate::peer::GroupRef;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::string::String;
use core::ops::Bound;

/// Up to this many subscriptions are searched one by one.
const MAX_UNINDEXED: usize = 8;

type Subscriptions = BTreeMap<Box<str>, Subscription>;

/// Built on first use, so a snapshot omits it.
#[derive(Debug, Default)]
pub(super) struct SharedIndex(Option<Box<Tables>>);

/// The values are keys of the subscriptions.
#[derive(Debug, Default)]
struct Tables {
    /// By the filter that the client sent.
    replays: BTreeMap<String, Box<str>>,
    members: BTreeMap<GroupRef, Box<str>>,
}

impl Tables {
    fn add(&mut self, filter: &str, group: Option<GroupRef>) {
        self.replays.extend(history::filter_as_sent(filter).map(|sent| (sent, filter.into())));
        self.members.extend(group.map(|group| (group, filter.into())));
    }
}

fn starting_with<'a>(
    all: &'a Subscriptions,
    prefix: &'a str,
) -> impl Iterator<Item = (&'a str, &'a Subscription)> {
    all.range::<str, _>((Bound::Included(prefix), Bound::Unbounded))
        .map(|(filter, subscription)| (&**filter, subscription))
        .take_while(move |(filter, _)| filter.starts_with(prefix))
}

impl SharedIndex {
    fn tables(&mut self, all: &Subscriptions) -> &Tables {
        self.0.get_or_insert_with(|| {
            let mut tables = Box::<Tables>::default();
            for (filter, subscription) in starting_with(all, "$share/") {
                tables.add(filter, subscription.group());
            }
            tables
        })
    }

    pub fn add(&mut self, filter: &str, group: Option<GroupRef>) {
        if let Some(tables) = &mut self.0 {
            tables.add(filter, group);
        }
    }

    pub fn remove(&mut self, filter: &str, group: Option<GroupRef>) {
        let Some(tables) = &mut self.0 else { return };
        if let Some(sent) = history::filter_as_sent(filter) {
            tables.replays.remove(&sent);
        }
        if let Some(group) = group {
            tables.members.remove(&group);
        }
    }

    /// The stored filter of the replay that the client knows as `sent`.
    pub fn replay(&mut self, all: &Subscriptions, sent: &str) -> Option<Box<str>> {
        starting_with(all, history::STORED_PREFIX).next()?;
        self.tables(all).replays.get(sent).cloned()
    }

    /// The subscription that is a member of a group, with its filter.
    pub fn member<'a>(
        &'a mut self,
        all: &'a mut Subscriptions,
        group: GroupRef,
    ) -> Option<(&'a str, &'a mut Subscription)> {
        if all.len() <= MAX_UNINDEXED {
            let (filter, subscription) =
                all.iter_mut().find(|(_, subscription)| subscription.group() == Some(group))?;
            return Some((filter, subscription));
        }
        let filter = self.tables(all).members.get(&group)?;
        let subscription = all.get_mut(filter)?;
        debug_assert_eq!(subscription.group(), Some(group));
        Some((filter, subscription))
    }
}
