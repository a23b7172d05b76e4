//! Sessions that have unsubscribed from an ordered group while they have its QoS 2 messages in flight.
//!
//! Only such a session may complete those deliveries [MQTT-4.8.2-4], so their keys have to wait for it. It is *departing*: it
//! stays a member with a window of 0, and rejoins like any other after a restart, a move or a change of leader. It leaves
//! once it has completed them, or when it ends. The record of its removed filter stores the departure
//! (`persistence/filters.rs`).

use super::Groups;
use super::memberships::Place;
use super::periodic_check::arm_check;
use crate::context::Context;
use crate::delivery::{completions, sharing};
use crate::ids::{SessionId, TenantId};
use crate::message::QoS;
use crate::peer::{GroupRef, MemberRef, PeerMsg};
use crate::persistence::started;
use crate::topic;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

#[derive(Debug)]
struct Departure {
    member: MemberRef,
    /// `None` while it rejoins.
    group: Option<GroupRef>,
    /// The number of its unfinished messages when it departed or last rejoined.
    unfinished: usize,
}

crate::field::fields! { Departure { member, group, unfinished } }

/// The departures of this shard's sessions, by filter.
#[derive(Debug, Default)]
pub(super) struct Departures(BTreeMap<SessionId, BTreeMap<Box<str>, Departure>>);

crate::field::newtypes!(Departures);

impl Departures {
    fn insert(&mut self, filter: Box<str>, departure: Departure) {
        self.0.entry(departure.member.session).or_default().insert(filter, departure);
    }

    fn remove(&mut self, id: SessionId, filter: &str) -> Option<Departure> {
        let own = self.0.get_mut(&id)?;
        let departure = own.remove(filter);
        if own.is_empty() {
            self.0.remove(&id);
        }
        departure
    }

    fn iter(&self) -> impl Iterator<Item = (&str, &Departure)> {
        self.0.values().flatten().map(|(filter, departure)| (&**filter, departure))
    }
}

impl Groups {
    /// Handles a member of `group` that has no subscription to `filter` any more: it leaves or departs.
    pub(crate) fn unsubscribe(&mut self, cx: &mut Context, member: MemberRef, filter: &str, group: GroupRef) {
        completions::memberships_changed(&mut cx.clients, member.session);
        let unfinished = started::key_holding_deliveries(cx, member.session, filter);
        let former = self.departures.remove(member.session, filter);
        if unfinished == 0 {
            return sharing::leave(cx, group, member);
        }
        sharing::close_window(cx, group, member);
        // The leader does not know of the messages that were completed during a rejoin.
        let unfinished = former.map_or(0, |former| former.unfinished).max(unfinished);
        self.departures.insert(filter.into(), Departure { member, group: Some(group), unfinished });
        arm_check(cx);
    }

    /// Joins a session to the group of a removed filter, if it still holds keys there.
    pub(crate) fn resume_departure(&mut self, cx: &mut Context, id: SessionId, filter: &str) {
        let Ok(Some(shared)) = topic::split_share(filter) else { return };
        let unfinished = started::key_holding_deliveries(cx, id, filter);
        let Some(session) = cx.clients.sessions.get(id.idx, id.generation) else { return };
        if unfinished == 0 || session.subscriptions().contains_key(filter) {
            return;
        }
        let member = MemberRef { shard: cx.me, session: id, uid: session.uid() };
        let start = session.inflight_floor(&cx.clients.head);
        self.departures.insert(filter.into(), Departure { member, group: None, unfinished });
        let token = self.request_join(cx, id, shared, QoS::ExactlyOnce, Some(start));
        self.expect_rejoin(token, filter.into());
        arm_check(cx);
    }

    /// Rejoins the departing members that `again` selects by their tenant, filter and group.
    pub(super) fn rejoin_departing(
        &mut self,
        cx: &mut Context,
        again: impl Fn(&Context, TenantId, &str, GroupRef) -> bool,
    ) {
        let mut found = Vec::new();
        for (filter, departure) in self.departures.iter() {
            let id = departure.member.session;
            if let Some(session) = cx.clients.sessions.get(id.idx, id.generation)
                && departure.group.is_some_and(|group| again(cx, session.tenant(), filter, group))
            {
                found.push((id, Box::<str>::from(filter)));
            }
        }
        for (id, filter) in found {
            self.resume_departure(cx, id, &filter);
        }
    }

    /// The filter under which a session is departing from a group.
    pub(crate) fn departing_filter(&self, id: SessionId, group: GroupRef) -> Option<&str> {
        let mut own = self.departures.0.get(&id)?.iter();
        own.find(|(_, departure)| departure.group == Some(group)).map(|(filter, _)| &**filter)
    }

    pub(super) fn check_departures(&mut self, cx: &mut Context) {
        for id in Vec::from_iter(self.departures.0.keys().copied()) {
            self.check_departures_of(cx, id);
            arm_check(cx);
        }
    }

    /// Ends a session's departures that are complete, and reports the progress of the others.
    pub(crate) fn check_departures_of(&mut self, cx: &mut Context, id: SessionId) {
        let Some(own) = self.departures.0.remove(&id) else { return };
        for (filter, departure) in own {
            let subscription =
                cx.clients.session(id).and_then(|session| session.subscriptions().get(&filter));
            if let Some(subscription) = subscription {
                // It is subscribing again, which can still fail.
                if subscription.group().is_none() {
                    self.departures.insert(filter, departure);
                }
                continue;
            }
            let unfinished = started::key_holding_deliveries(cx, id, &filter);
            match departure.group {
                Some(group) if unfinished == 0 => {
                    cx.send(group.leader, PeerMsg::GroupLeave { group, member: departure.member })
                }
                // It leaves when its join is answered.
                None if unfinished == 0 => {}
                // Only a join tells the leader which inherited messages are complete.
                Some(_) if unfinished < departure.unfinished => self.resume_departure(cx, id, &filter),
                Some(_) | None => self.departures.insert(filter, departure),
            }
        }
    }

    /// Forgets the departures of a session that continues on another node. Returns their groups.
    pub(crate) fn disown_departures(&mut self, cx: &mut Context, id: SessionId) -> Vec<GroupRef> {
        self.check_departures_of(cx, id);
        let own = self.departures.0.remove(&id).unwrap_or_default();
        own.into_values().filter_map(|departure| departure.group).collect()
    }

    /// The memberships of this shard's departing sessions.
    pub(crate) fn departing_places<'a>(&'a self, cx: &'a Context) -> impl Iterator<Item = Place> {
        self.departures.iter().filter_map(|(filter, Departure { member, .. })| {
            let session = cx.clients.sessions.get(member.session.idx, member.session.generation)?;
            let shared = topic::split_share(filter).ok()??;
            (!session.subscriptions().contains_key(filter)).then(|| Place {
                tenant: session.tenant(),
                group: shared.group.into(),
                filter: shared.filter.into(),
                session: member.uid,
            })
        })
    }
}
