//! A session's subscriptions, and the filters with which it reads the log.

use super::Session;
use crate::identity::{RESERVED_PREFIX, has_counted_filters};
use crate::message::QoS;
use crate::peer::GroupRef;
use crate::planted::{Planted, is_planted};
use crate::session::Subscription;
use crate::session::feed::Source;
use crate::store::exempt::OwnMessages;
use crate::store::position::{Partition, Position, Seq};
use crate::store::read::LogFilter;
use crate::tenant::memory::subscription_bytes;
use crate::topic;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use core::ops::Bound::{Included, Unbounded};

impl Session {
    pub fn subscriptions(&self) -> &BTreeMap<Box<str>, Subscription> {
        &self.subscriptions
    }

    pub fn subscription_mut(&mut self, filter: &str) -> Option<&mut Subscription> {
        self.subscriptions.get_mut(filter)
    }

    /// Adds or replaces the subscription to `filter`.
    pub fn subscribe(&mut self, filter: Box<str>, subscription: Subscription) {
        if self.subscriptions.get(&filter).and_then(Subscription::durable_start)
            != subscription.durable_start()
        {
            self.log_scope.clear_filters();
        }
        self.log_scope.add_start(subscription.start());
        if let Some(downgrade) = subscription.downgrade() {
            self.log_scope.add_downgrade(downgrade.until());
        }
        if let Some(own_from) = subscription.own_from() {
            self.log_scope.add_start(own_from);
        }
        let bytes = self.subscription_bytes() + u64::from(subscription_bytes(&filter));
        self.shared_index.remove(&filter, self.subscriptions.get(&filter).and_then(Subscription::group));
        self.shared_index.add(&filter, subscription.group());
        if self.subscriptions.insert(filter, subscription).is_none() {
            self.subscription_bytes = bytes.try_into().unwrap_or(u32::MAX);
        }
    }

    /// The number of its filters that count as its tenant's subscriptions.
    pub fn counted_subscriptions(&self) -> u64 {
        if !has_counted_filters(self.client_id()) {
            return 0;
        }
        let from_reserved = self.subscriptions.range::<str, _>((Included(RESERVED_PREFIX), Unbounded));
        let reserved = from_reserved.take_while(|(filter, _)| filter.starts_with(RESERVED_PREFIX)).count();
        (self.subscriptions.len() - reserved) as u64
    }

    pub fn subscription_bytes(&self) -> u64 {
        match self.subscription_bytes {
            0 => self.subscriptions.keys().map(|filter| u64::from(subscription_bytes(filter))).sum(),
            bytes => bytes.into(),
        }
    }

    /// Removes a subscription and ends its retained replays.
    pub fn unsubscribe(&mut self, filter: &str) -> Option<Subscription> {
        let subscription = self.subscriptions.remove(filter)?;
        self.shared_index.remove(filter, subscription.group());
        self.subscription_bytes = self.subscription_bytes.saturating_sub(subscription_bytes(filter));
        self.log_scope.clear_filters();
        self.replays.end_of_filter(filter, u64::MAX);
        Some(subscription)
    }

    /// The positions of the queued QoS 1 and 2 messages that no current subscription would read from the log, because
    /// each one that matches started later.
    pub fn queued_before_subscriptions(&self) -> BTreeSet<(Partition, Seq)> {
        let mut positions = BTreeSet::new();
        for queued in self.feed.pending() {
            if queued.source == Source::Log
                && queued.qos > QoS::AtMostOnce
                && let Some((partition, seq)) = queued.pos
                && self.may_predate_subscription((partition, seq))
            {
                let mut has_started = false;
                topic::ordered::for_each_match(
                    self.subscriptions(),
                    queued.message.topic(),
                    |subscription| {
                        has_started |= !subscription.start().covers(partition, seq);
                    },
                );
                if !has_started {
                    positions.insert((partition, seq));
                }
            }
        }
        positions
    }

    /// Stops reading the log for the QoS 0 subscriptions whose backlog is delivered.
    pub fn end_downgrades(&mut self, head: &Position) {
        let finished = self.inflight_floor(&self.feed.floor(head));
        let Some(subscriptions) = self.subscriptions.if_allocated() else { return };
        for subscription in subscriptions.values_mut() {
            if subscription.end_downgrade(&finished) {
                self.log_scope.clear_filters();
            }
        }
    }

    /// A quick check that is false if no message [follows a downgraded backlog](Session::follows_downgraded_backlog).
    #[inline]
    pub fn may_have_downgraded_backlog(&self) -> bool {
        let is_delivering =
            self.feed.is_behind() || !self.feed.pending().is_empty() || !self.window.inflight().is_empty();
        is_delivering && self.log_scope.had_downgrade()
    }

    /// Whether a subscription for this topic was lowered to QoS 0, and the backlog that it had then extends beyond `finished`.
    #[cold]
    pub fn has_downgraded_backlog(&self, topic: &str, finished: &Position) -> bool {
        let mut has_backlog = false;
        topic::ordered::for_each_match(self.subscriptions(), topic, |subscription| {
            has_backlog |=
                subscription.downgrade().is_some_and(|downgrade| !finished.covers_all(downgrade.until()));
        });
        has_backlog
    }

    /// Whether a live QoS 0 message on this topic has to follow such a backlog, or the messages that wait for one.
    /// This walks the queue and the window, so it turns the quick check off once no backlog is left.
    #[cold]
    pub fn follows_downgraded_backlog(&mut self, topic: &str, head: &Position) -> bool {
        if self.feed.may_have_deferred(topic) {
            return true;
        }
        let finished = self.floor(head);
        if self.feed.deferred().is_none() {
            self.log_scope.forget_downgrades(&finished);
        }
        self.has_downgraded_backlog(topic, &finished)
    }

    /// The subscriptions for which the session reads the log, which excludes shared ones.
    pub fn durable_subscriptions(&self) -> impl Iterator<Item = (&Box<str>, &Subscription)> {
        self.subscriptions.iter().filter(|(filter, s)| {
            s.durable_start().is_some() && matches!(topic::split_share(filter), Ok(None))
        })
    }

    /// The subscription through which it is a member of `group`.
    pub fn member_mut(&mut self, group: GroupRef) -> Option<&mut Subscription> {
        self.membership(group).map(|(_, subscription)| subscription)
    }

    /// Like [`Session::member_mut`], with the subscription's filter.
    pub fn membership(&mut self, group: GroupRef) -> Option<(&str, &mut Subscription)> {
        self.shared_index.member(&mut self.subscriptions, group)
    }

    /// Records the group of a shared subscription. `None` while it rejoins.
    pub fn set_group(&mut self, filter: &str, group: Option<GroupRef>) {
        let Some(subscription) = self.subscriptions.get_mut(filter) else { return };
        self.shared_index.remove(filter, subscription.forget_group());
        self.shared_index.add(filter, group);
        if let Some(group) = group {
            subscription.join_group(group);
        }
    }

    /// The stored filter of the replay that the client knows as `sent`.
    pub fn stored_replay(&mut self, sent: &str) -> Option<Box<str>> {
        self.shared_index.replay(&self.subscriptions, sent)
    }

    /// Whether it has shared subscriptions and no others, and so reads nothing from the log.
    pub fn only_shares(&self) -> bool {
        let ends = [self.subscriptions.first_key_value(), self.subscriptions.last_key_value()];
        ends.into_iter().all(|end| end.is_some_and(|(filter, _)| filter.starts_with("$share/")))
    }

    /// Whether the logged message at `pos` may predate one of the subscriptions.
    pub fn may_predate_subscription(&self, pos: (Partition, Seq)) -> bool {
        let (partition, seq) = pos;
        self.log_scope.may_predate(partition, seq)
    }

    /// The filters for a log read.
    pub fn log_filters(&mut self) -> Arc<[LogFilter]> {
        if let Some(filters) = self.log_scope.filters() {
            return Arc::clone(filters);
        }
        let start = |s: &Subscription| {
            if is_planted(Planted::FilterStartIgnored) { Position::start() } else { s.start().clone() }
        };
        let filters: Arc<[LogFilter]> = self
            .durable_subscriptions()
            .map(|(filter, s)| LogFilter { filter: filter.clone(), start: start(s) })
            .collect();
        self.log_scope.set_filters(Arc::clone(&filters));
        filters
    }

    /// The messages that match [`Session::log_filters`] but that No Local excludes. `None` if there can be none.
    pub fn own_messages(&self) -> Option<OwnMessages> {
        if !self.durable_subscriptions().any(|(_, s)| s.options().no_local || s.own_from().is_some()) {
            return None;
        }
        let except =
            self.durable_subscriptions().filter(|(_, s)| !s.options().no_local).map(|(filter, s)| {
                let mut start = s.start().clone();
                if let Some(own_from) = s.own_from() {
                    start.raise_to(own_from);
                }
                (filter.clone(), start)
            });
        Some(OwnMessages { publisher: self.uid(), except: except.collect() })
    }

    /// Whether the filters have changed since the last call of [`Session::log_filters`].
    pub fn have_log_filters_changed(&self) -> bool {
        self.log_scope.filters().is_none()
    }
}
