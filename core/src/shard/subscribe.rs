//! Handles a client's SUBSCRIBE and UNSUBSCRIBE: checks each filter, updates the session and the indexes, and starts the
//! commit that the acknowledgement waits for.

use crate::authz::{Access, Verdict};
use crate::codec::{Reason, SubOptions, Subscribe, Unsubscribe, Version, Violation};
use crate::conn::protocol_error;
use crate::context::meter::FILTER_WORK;
use crate::declared::is_service_group;
use crate::delivery::discards::Subscriptions;
use crate::delivery::offline;
use crate::delivery::permissions::{self, Requester};
use crate::history::{self, Replay};
use crate::identity::{RESERVED_PREFIX, SIDE_QUEUE_SUFFIX, is_counted_filter, is_shared_session};
use crate::ids::{ConnId, SessionId};
use crate::invariant::DebugExpect;
use crate::message::QoS;
use crate::peer::{InterestChange, MemberRef};
use crate::pending::ops::Op;
use crate::persistence::{self, filters};
use crate::report::client_events::{self, ClientEvent};
use crate::retained::scan::ScanRequest;
use crate::session::feed::Source;
use crate::session::{Sub, SubKey, Subscription};
use crate::shard::Shard;
use crate::shard::refused_filters;
use crate::shard::replay::{Resolved, Warning};
use crate::shard::suback::{FilterWrite, PendingSubAck, RequestKind};
use crate::store::key::Space;
use crate::store::port::{Expect, Write};
use crate::store::read::Read;
use crate::sys::Drop;
use crate::sys::drops::{Lost, Role};
use crate::tenant::limits::Row;
use crate::tenant::memory::{OVER_SHARE, SESSION_TOO_LARGE, max_subscription_bytes, subscription_bytes};
use crate::topic;
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

/// The acknowledgement, writes and interest changes that the filters of one SUBSCRIBE accumulate.
struct SubscribeBatch {
    ack: PendingSubAck,
    writes: Vec<Write>,
    changes: Vec<InterestChange>,
    /// The read and the text of each [`Warning::IfEvicted`].
    gap_reads: Vec<(Read, String)>,
}

/// Subscriptions that were removed from one session. [`Shard::finish_removals`] reports them together.
#[derive(Default)]
#[must_use]
pub(super) struct Removals {
    count: u64,
    /// How many of them counted as the tenant's subscriptions.
    counted: u64,
    /// Those for which the session read the log.
    durable: Subscriptions,
    changes: Vec<InterestChange>,
}

/// MQTT 3.x has no reason code for a malformed filter, so it is a protocol violation [MQTT-4.8.0-1].
pub(super) fn check_syntax<'a>(
    version: Version,
    mut filters: impl Iterator<Item = &'a str>,
) -> Result<(), Violation> {
    let unlimited = topic::Limits { max_bytes: u16::MAX, max_levels: u16::MAX, max_plus: u16::MAX };
    if !version.is_v5() && filters.any(|filter| topic::check_filter(filter, &unlimited).is_err()) {
        return Err(protocol_error("malformed topic filter", "MQTT-4.8.0-1"));
    }
    Ok(())
}

/// Checks the filters of an UNSUBSCRIBE for protocol violations.
pub(super) fn check_names(version: Version, packet: &Unsubscribe<'_>) -> Result<(), Violation> {
    check_syntax(version, packet.filters.iter())?;
    if packet.filters.iter().any(str::is_empty) {
        return Err(protocol_error("empty topic filter", "MQTT-4.7.3-1"));
    }
    Ok(())
}

impl Shard {
    pub(crate) fn subscribe(
        &mut self,
        id: ConnId,
        session: SessionId,
        packet: &Subscribe<'_>,
    ) -> Result<(), Violation> {
        let sub_id = packet.props.subscription_id().unwrap_or(0);
        if sub_id != 0 && !self.cx.clients.settings.subscription_id_available {
            return Err(Violation {
                reason: Reason::SUBSCRIPTION_IDENTIFIERS_NOT_SUPPORTED,
                why: "subscription identifier, but they are off",
                statement: "",
            });
        }
        let Some(conn) = self.cx.clients.live_conn(id) else { return Ok(()) };
        check_syntax(conn.version(), packet.filters.iter().map(|(filter, _)| filter))?;
        let bridge = conn.is_bridge();
        let limited = conn.quota().limits_packets();
        let tenant = conn.tenant();
        // A service's link passes on the options of its backend.
        let bridge = bridge && !self.cx.clients.is_service(session);
        let ack = PendingSubAck {
            kind: RequestKind::Subscribe,
            conn: id,
            session,
            packet_id: packet.packet_id,
            codes: Vec::with_capacity(packet.filters.len()),
            why: String::new(),
            pending: 0,
            scans: Vec::new(),
            stored: Vec::new(),
            joins: Vec::new(),
        };
        let mut batch =
            SubscribeBatch { ack, writes: Vec::new(), changes: Vec::new(), gap_reads: Vec::new() };
        let since = packet.props.user_properties().find(|(name, _)| *name == history::SINCE_PROPERTY);
        for (filter, mut options) in packet.filters.iter() {
            self.cx.meter.charge(FILTER_WORK);
            let standard = self.cx.clients.settings.standard_filter(filter);
            let filter = &*standard;
            if filter.starts_with("$share/") {
                // The codec refuses this option only for the standard spelling.
                options.no_local = false;
            }
            if bridge && !filter.starts_with("$share") {
                options.no_local = true;
                options.retain_as_published = true;
            }
            let code = if batch.ack.codes.len() >= self.cx.clients.settings.max_filters_per_subscribe as usize
            {
                refused_filters::note(&mut self.cx, session, filter, Reason::QUOTA_EXCEEDED, "");
                Reason::QUOTA_EXCEEDED
            } else {
                match self.resolve_replay(id, session, filter, since.map(|(_, start)| start)) {
                    Resolved::Ordinary => {
                        let code = self.subscribe_one(id, session, filter, options, sub_id, &mut batch);
                        if code.is_error() {
                            refused_filters::note(&mut self.cx, session, filter, code, &batch.ack.why);
                        }
                        code
                    }
                    Resolved::Replay(stored, warning) => {
                        self.ended_replays.end_one(&mut self.cx);
                        let code = self.subscribe_one(id, session, &stored, options, sub_id, &mut batch);
                        if !code.is_error()
                            && let Some(warning) = warning
                        {
                            match warning {
                                Warning::Certain(note) => batch.ack.explain(&note),
                                Warning::IfEvicted(read, note) => batch.gap_reads.push((*read, note)),
                            }
                        }
                        code
                    }
                    Resolved::Refused(code, why) => {
                        batch.ack.explain(&why);
                        code
                    }
                }
            };
            if let Some(qos) = ["0", "1", "2"].get(usize::from(code.0)) {
                client_events::emit(
                    &mut self.cx,
                    session,
                    ClientEvent::Subscribe,
                    &[("filter", filter), ("qos", qos)],
                );
            }
            batch.ack.codes.push(code.0);
        }
        if limited {
            self.quotas.release_filters(&mut self.cx, id, tenant);
        }
        self.commit_subscribe(session, batch);
        Ok(())
    }

    /// Announces the interest changes and commits the writes. The SUBACK is sent once both are confirmed.
    fn commit_subscribe(&mut self, session: SessionId, batch: SubscribeBatch) {
        let SubscribeBatch { mut ack, writes, changes, gap_reads } = batch;
        let is_repeated = self.cx.is_clustered() && ack.repeats_stored(&mut self.cx.clients);
        let announced = self.cx.announce(changes);
        ack.pending = u32::from(!writes.is_empty())
            + announced.map_or(0, |_| u32::from(self.cx.shards) - 1)
            + ack.joins.len() as u32
            + gap_reads.len() as u32;
        let tokens: Vec<u64> = announced.into_iter().chain(ack.joins.iter().map(|j| j.0)).collect();
        let ack_id = self.add_pending_ack(ack);
        for token in tokens {
            self.tokens.insert(token, ack_id);
        }
        for (read, note) in gap_reads {
            self.cx.read(Op::ReplayGap { ack: ack_id, note }, read);
        }
        if is_repeated {
            return self.probe_retained(ack_id, 0);
        }
        if !writes.is_empty() {
            persistence::commit_for(
                &mut self.cx,
                session,
                Op::Subscription { idx: ack_id.0, generation: ack_id.1 },
                writes,
            );
        }
        self.send_ack_if_ready(ack_id);
    }

    /// Handles one filter of a SUBSCRIBE and returns its reason code. `raw` includes any `$share/…` prefix.
    fn subscribe_one(
        &mut self,
        conn: ConnId,
        id: SessionId,
        raw: &str,
        mut options: SubOptions,
        sub_id: u32,
        batch: &mut SubscribeBatch,
    ) -> Reason {
        let is_service = self.cx.clients.is_service(id);
        let settings = &self.cx.clients.settings;
        let shared = match topic::split_share(raw) {
            Ok(shared) => shared,
            Err(_) => return Reason::TOPIC_FILTER_INVALID,
        };
        let filter = shared.map_or(raw, |s| s.filter);
        if topic::check_filter(filter, &settings.topic_limits).is_err() {
            return Reason::TOPIC_FILTER_INVALID;
        }
        let is_shared = shared.is_some_and(|shared| Replay::of_group(shared.group).is_none());
        if is_shared && !settings.shared_available && !is_service {
            return Reason::SHARED_SUBSCRIPTIONS_NOT_SUPPORTED;
        }
        if !settings.wildcard_available && topic::filter::has_wildcard(filter) && !is_service {
            return Reason::WILDCARD_SUBSCRIPTIONS_NOT_SUPPORTED;
        }
        let is_exclusive = settings.emqx_prefixes && raw.starts_with(topic::emqx::EXCLUSIVE);
        let max_filters = settings.max_filters_per_session;
        let limited = self.cx.clients.conn(conn).filter(|c| c.quota().limits_packets()).map(|c| c.tenant());
        if let Some(tenant) = limited
            && !self.cx.clients.session(id).is_some_and(|session| is_shared_session(session.client_id()))
            && let Err(reason) = self.quotas.check_filter(tenant, filter, is_shared, &mut options)
        {
            return reason;
        }
        let serial = self.cx.new_token();
        let head = self.cx.clients.head.clone();
        let Some(session) = self.cx.clients.live_session(id) else { return Reason::UNSPECIFIED_ERROR };
        self.cx.meter.charge(session.rule_work());
        // Dead letters hold messages of topics that the rules may deny this client.
        let is_reserved = filter.starts_with(RESERVED_PREFIX) && !session.is_privileged()
            || !is_service && shared.is_some_and(|shared| is_service_group(shared.group));
        let verdict = if is_exclusive || is_reserved {
            Verdict::RESERVED
        } else {
            session.check_subscription(raw, options.qos)
        };
        let is_refused = verdict.allowed && self.cx.decisions.denies(conn, filter);
        let verdict = if is_refused { Verdict::NOT_GRANTED_BY_SERVICE } else { verdict };
        if !verdict.allowed {
            self.deny_filter(id, history::filter_as_sent(raw).as_deref().unwrap_or(raw), verdict, batch);
            return Reason::NOT_AUTHORIZED;
        }
        let mut existing = session.subscriptions().get(raw).cloned();
        if let Some(lowered) = existing.as_mut().filter(|existing| existing.downgrade().is_some()) {
            lowered.end_downgrade(&session.inflight_floor(&session.feed().floor(&head)));
        }
        let is_counted = is_counted_filter(session.client_id(), raw);
        // A connector's held topics must leave room for its routes.
        let count =
            if is_counted { session.counted_subscriptions() } else { session.subscriptions().len() as u64 };
        let is_bounded = existing.is_none() && !crate::identity::is_http_session(session.client_id());
        if is_bounded && count >= u64::from(max_filters) {
            return Reason::QUOTA_EXCEEDED;
        }
        if is_bounded
            && self.cx.tenancy.registry.ids().nth(1).is_some()
            && session.subscription_bytes() + u64::from(subscription_bytes(raw))
                > max_subscription_bytes(max_filters)
        {
            batch.ack.why = String::from(SESSION_TOO_LARGE);
            return Reason::QUOTA_EXCEEDED;
        }
        let tenant = session.tenant();
        if existing.is_none()
            && self.cx.restrictions.of(tenant).is_some_and(|restriction| restriction.subscriptions)
        {
            batch.ack.why = String::from(OVER_SHARE);
            return Reason::QUOTA_EXCEEDED;
        }
        if existing.is_none()
            && is_counted
            && let Some(tenant) = limited
            && !self.quotas.take_filter(&mut self.cx, conn, tenant, count)
        {
            return Reason::QUOTA_EXCEEDED;
        }
        let Some(session) = self.cx.clients.live_session(id) else { return Reason::UNSPECIFIED_ERROR };
        let mut subscription =
            Subscription::new(options, sub_id, serial, &head, existing.as_ref(), session.is_stored());
        if shared.is_some() {
            // The backlog is the group's.
            subscription.end_downgrade(&head);
        }
        let persistent = session.is_persistent();
        let client_id = Box::<str>::from(session.client_id());
        let tenant = session.tenant();
        let stored = session.stored().revision();
        session.subscribe(Box::from(raw), subscription.clone());
        let index = batch.ack.codes.len();
        // [MQTT-3.3.1-9], [MQTT-3.3.1-10], [MQTT-3.3.1-11]
        let wants_retained = shared.is_none()
            && match options.retain_handling {
                0 => true,
                1 => existing.as_ref().is_none_or(|e| e.is_leaving()),
                _ => false,
            };
        let durable = persistent && stored.is_some() && options.qos > QoS::AtMostOnce;
        let tracked = wants_retained && durable && session.replays().has_room();
        let replay = if tracked { session.replays_mut().begin(raw) } else { 0 };
        // If this SUBSCRIBE wants no retained messages, the record keeps naming an earlier one's unfinished replay.
        let recorded_replay = if wants_retained { replay } else { session.replays().latest_of(raw) };
        if persistent && let Some(revision) = stored {
            if batch.writes.is_empty() {
                batch.writes.push(Write::Check {
                    key: self.cx.tenants.key(tenant, Space::Session, &[client_id.as_bytes()]),
                    expect: Expect::Revision(revision),
                });
            }
            // A connector's side queue subscribes again to learn when its progress is stored.
            if existing.is_some() && raw.starts_with(RESERVED_PREFIX) && raw.ends_with(SIDE_QUEUE_SUFFIX) {
                batch.writes.extend(persistence::extra_cursor_write(&mut self.cx, id));
            }
            batch.writes.extend(filters::filter_put(
                &mut self.cx.clients,
                &self.cx.tenants,
                id,
                raw,
                recorded_replay,
            ));
            let new = !subscription.is_confirmed();
            batch.ack.stored.push(FilterWrite { filter: Box::from(raw), index, serial, new });
        }
        match shared {
            // Join only once the subscription is stored. If it were refused later, the group would lose the messages
            // assigned to it.
            Some(_) if persistent && stored.is_some() => {}
            Some(shared) => {
                let token = self.groups.request_join(&mut self.cx, id, shared, options.qos, None);
                batch.ack.joins.push((token, Box::from(raw), index));
            }
            None => {
                self.index_subscription(id, raw, &subscription, existing.as_ref(), batch);
                if subscription.is_durable() {
                    self.drop_deferred(id, raw);
                }
                if wants_retained {
                    let filter = Box::from(raw);
                    let qos = options.qos;
                    batch.ack.scans.push(ScanRequest { filter, qos, sub_id, replay, resumed: false });
                }
            }
        }
        if existing.is_none()
            && let Some(tenant) = self.cx.tenants.state_mut(tenant)
        {
            tenant.counters.subscriptions += u64::from(is_counted);
        }
        Reason(options.qos as u8)
    }

    /// Drops the deferred QoS 0 messages that match a new subscription of QoS 1 or 2. Its messages come from the log, so they
    /// could overtake or repeat those.
    fn drop_deferred(&mut self, id: SessionId, filter: &str) {
        let Some(session) = self.cx.clients.live_session(id) else { return };
        let Some(deferred) = session.feed().deferred() else { return };
        self.cx.meter.charge(deferred.len());
        let count =
            session.feed_mut().retain_deferred(|queued| !topic::matches(filter, queued.message.topic()));
        let lost = Lost::unseen(count as u64, Some(QoS::AtMostOnce));
        self.cx.clients.dropped_of(id, Role::Receiver, Drop::SlowConsumerQos0, &lost);
    }

    /// Records that a rule denied a filter, and adds the explanation to the SUBACK.
    fn deny_filter(&mut self, id: SessionId, raw: &str, verdict: Verdict, batch: &mut SubscribeBatch) {
        permissions::note_denial(&mut self.cx, Requester::Session(id), Access::Subscribe, raw, verdict);
        let Some(tenant) = self.cx.clients.live_session(id).map(|s| s.tenant()) else { return };
        if self.cx.clients.settings.explain_denials {
            let why = permissions::reason_of_denial(&self.cx.tenancy, tenant, verdict);
            batch.ack.explain(&alloc::format!("{raw}: {why}"));
        }
    }

    /// Adds a subscription that is not shared to its tenant's indexes.
    fn index_subscription(
        &mut self,
        id: SessionId,
        filter: &str,
        subscription: &Subscription,
        existing: Option<&Subscription>,
        batch: &mut SubscribeBatch,
    ) {
        let Some(session) = self.cx.clients.live_session(id) else { return };
        let persistent = session.is_persistent();
        let mount = session.mount();
        let was_durable = existing.is_some_and(Subscription::is_durable);
        self.cx.add_demand(mount.tenant(), filter);
        let Some(mut entry) = self.cx.tenants.filter(mount.mount(filter)) else { return };
        entry.insert(Sub::new(SubKey::session(id), subscription.options(), subscription.id()));
        if existing.is_none() {
            batch.changes.extend(entry.add_live());
        }
        if persistent && subscription.is_durable() && !was_durable {
            batch.changes.extend(entry.add_durable());
        }
        if persistent && !subscription.is_durable() && was_durable {
            batch.changes.extend(entry.remove_durable());
        }
    }

    pub(crate) fn unsubscribe(
        &mut self,
        id: ConnId,
        session: SessionId,
        packet: &Unsubscribe<'_>,
    ) -> Result<(), Violation> {
        let Some(conn) = self.cx.clients.live_conn(id) else { return Ok(()) };
        check_names(conn.version(), packet)?;
        let mut codes = Vec::new();
        let mut writes = Vec::new();
        let mut stored = Vec::new();
        let mut removals = Removals::default();
        for filter in packet.filters.iter() {
            self.cx.meter.charge(FILTER_WORK);
            let replay = self.stored_replay(session, filter);
            let filter = replay.as_deref().unwrap_or(filter);
            let standard = self.cx.clients.settings.standard_filter(filter);
            // A session may have subscribed while `$queue/` was an ordinary level.
            let is_literal =
                self.cx.clients.session(session).is_some_and(|s| s.subscriptions().contains_key(filter));
            let filter = if is_literal { filter } else { &*standard };
            let malformed = match topic::split_share(filter) {
                Ok(shared) => {
                    let inner = shared.map_or(filter, |s| s.filter);
                    topic::check_filter(inner, &self.cx.clients.settings.topic_limits).is_err()
                }
                Err(_) => true,
            };
            if malformed {
                codes.push(Reason::TOPIC_FILTER_INVALID.0);
                continue;
            }
            let known =
                self.cx.clients.session(session).is_some_and(|s| s.subscriptions().contains_key(filter));
            if !known {
                codes.push(Reason::NO_SUBSCRIPTION_EXISTED.0);
                continue;
            }
            let serial = self.mark_leaving(session, filter);
            match filters::filter_delete(&mut self.cx, session, filter) {
                Some(write) => {
                    writes.push(write);
                    stored.push(FilterWrite {
                        filter: Box::from(filter),
                        index: codes.len(),
                        serial,
                        new: false,
                    });
                }
                None => self.finish_unsubscribe(session, filter, serial, &mut removals),
            }
            codes.push(Reason::SUCCESS.0);
        }
        if removals.count > 0 {
            self.discard_unsubscribed(session, removals);
        }
        let ack = PendingSubAck {
            kind: RequestKind::Unsubscribe,
            conn: id,
            session,
            packet_id: packet.packet_id,
            codes,
            why: String::new(),
            pending: u32::from(!writes.is_empty()),
            scans: Vec::new(),
            stored,
            joins: Vec::new(),
        };
        let ack_id = self.add_pending_ack(ack);
        if !writes.is_empty() {
            if let Some(conn) = self.cx.clients.conn(id) {
                conn.pipeline_mut().begin_unsubscribe();
            }
            // Without their subscription, a restart would not find these in the log.
            writes.extend(persistence::started_deliveries_write(&mut self.cx, session));
            persistence::commit_for(
                &mut self.cx,
                session,
                Op::Subscription { idx: ack_id.0, generation: ack_id.1 },
                writes,
            );
        }
        self.send_ack_if_ready(ack_id);
        Ok(())
    }

    /// Records that an UNSUBSCRIBE of the filter is in progress. Returns the serial number of the SUBSCRIBE that it ends.
    fn mark_leaving(&mut self, id: SessionId, filter: &str) -> u64 {
        let subscription = self.cx.clients.session(id).and_then(|s| s.subscription_mut(filter));
        subscription.map_or(0, Subscription::begin_leaving)
    }

    /// Completes an UNSUBSCRIBE of the filter, unless a later SUBSCRIBE has replaced the subscription.
    pub(super) fn finish_unsubscribe(
        &mut self,
        id: SessionId,
        filter: &str,
        serial: u64,
        removals: &mut Removals,
    ) {
        let present = self.cx.clients.session(id).and_then(|s| s.subscriptions().get(filter));
        if present.is_some_and(|s| s.serial() == serial) {
            self.drop_subscription(id, filter, removals);
        }
    }

    /// Removes a subscription from its session, the indexes and its group.
    pub(super) fn drop_subscription(&mut self, id: SessionId, filter: &str, removals: &mut Removals) {
        let me = self.cx.me;
        if !self.cx.clients.session(id).is_some_and(|s| s.subscriptions().contains_key(filter)) {
            return;
        }
        // The session may have gone offline before its SUBSCRIBE failed. Its backlog is then counted anew, without the filter.
        offline::unwatch_backlog(&mut self.cx, id);
        let Some(session) = self.cx.clients.live_session(id) else { return };
        let Some(subscription) = session.unsubscribe(filter).debug_expect("the filter was just found") else {
            return;
        };
        let tenant_id = session.tenant();
        let mount = session.mount();
        let persistent = session.is_persistent();
        let member = MemberRef { shard: me, session: id, uid: session.uid() };
        let counted = u64::from(is_counted_filter(session.client_id(), filter));
        let Some(tenant) = self.cx.tenants.live_mut(tenant_id) else { return };
        tenant.counters.subscriptions -= counted;
        removals.count += 1;
        removals.counted += counted;
        if matches!(topic::split_share(filter), Ok(None))
            && let Some(mut entry) = self.cx.tenants.filter(mount.mount(filter))
        {
            entry.remove(SubKey::session(id));
            if subscription.durable_start().is_some() {
                removals.durable.insert(filter.into(), subscription.clone());
            }
            removals.changes.extend(entry.remove_live());
            if persistent && subscription.is_durable() {
                removals.changes.extend(entry.remove_durable());
            }
        }
        self.scans.cancel_filter(id, filter);
        if let Some(group) = subscription.group() {
            self.groups.unsubscribe(&mut self.cx, member, filter, group);
        }
    }

    /// Announces the interest that has ended, releases the quota, and resumes counting an offline session's backlog.
    pub(super) fn finish_removals(
        &mut self,
        id: SessionId,
        Removals { count, counted, changes, .. }: Removals,
    ) {
        if count == 0 {
            return;
        }
        let Some(tenant) = self.cx.clients.session(id).map(|s| s.tenant()) else { return };
        self.cx.announce(changes);
        self.quotas.release(&mut self.cx, tenant, Row::Subscriptions, counted);
        offline::watch_backlog(&mut self.cx, id);
    }

    /// Finishes the removals of an UNSUBSCRIBE, and discards and counts their backlog.
    pub(super) fn discard_unsubscribed(&mut self, id: SessionId, mut removals: Removals) {
        let ended = core::mem::take(&mut removals.durable);
        self.finish_removals(id, removals);
        // [MQTT-3.10.4-2], [MQTT-3.10.4-3] Unsent messages are dropped; started deliveries are completed.
        let queued = self.drop_unmatched(id);
        self.discards.unsubscribed(&mut self.cx, id, &ended, queued);
        self.cx.clients.pump(id);
    }

    /// Removes the queued messages that no subscription matches any more. Returns their number, without retained ones.
    pub(crate) fn drop_unmatched(&mut self, id: SessionId) -> u64 {
        let Some(session) = self.cx.clients.session(id) else { return 0 };
        let tenant = session.tenant();
        let uid = session.uid();
        // Matching in the index costs as much as one publish, however many filters the session has.
        let Some(index) = self.cx.tenants.get(tenant.0 as usize).map(|t| t.index()) else { return 0 };
        let lists = &mut self.cx.lists;
        let meter = &mut self.cx.meter;
        // A later subscription must not keep these: after a reconnect it would skip them, and nothing would count them.
        let too_old = session.queued_before_subscriptions();
        let mut dropped = 0;
        session.retain_queued(|queued| {
            if matches!(queued.source, Source::Group { .. }) {
                return true;
            }
            lists.clear();
            meter.charge(index.matches(queued.message.topic(), lists) as usize);
            let own = queued.message.publisher == uid;
            let mut subs = lists.iter().filter_map(|list| index.get_in(*list, SubKey::session(id)));
            let is_too_old =
                queued.source == Source::Log && queued.pos.is_some_and(|pos| too_old.contains(&pos));
            let stays = !is_too_old && subs.any(|sub| !(own && sub.no_local()));
            dropped += u64::from(!stays && matches!(queued.source, Source::Log | Source::Live));
            stays
        });
        dropped
    }
}
