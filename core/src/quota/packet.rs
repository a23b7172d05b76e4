//! Checks individual packets against their tenant's limits. Publishes over a rate wait in the socket.
//! Anything that a limit forbids is refused with the reason code from the specification.
//!
//! Publishers that wait for the tokens of a rate are queued in arrival order. When tokens arrive, a *round*
//! gives each of them a *turn*, in which it may send an equal share of publishes.

use crate::clients::Clients;
use crate::codec::{self, Packet, PacketType, Publish, Reason, SubOptions, Version, Violation};
use crate::context::Context;
use crate::identity::{CONNECTOR_PREFIX, is_counted_filter, is_retry_topic};
use crate::ids::{ConnId, SessionId, TenantId};
use crate::message::QoS;
use crate::peer::quota::{QuotaMsg, QuotaRequest, Wants};
use crate::quota::{PendingRequest, Quota, Quotas};
use crate::rate::Rate;
use crate::sparkplug;
use crate::tenant::limits::Row;
use crate::time::Mono;
use crate::topic;
use alloc::collections::BTreeSet;
use alloc::string::String;

/// One pass over a tenant's throttled publishers.
pub(crate) struct Round {
    tenant: TenantId,
    /// The number of waiting connections that the round has yet to visit.
    left: usize,
    /// Number of publishes that each may send.
    share: u32,
}

impl Quota {
    /// Whether an enforced limit disables a feature. Counts a hit even if the limit is only observed.
    pub fn is_off(&mut self, row: Row) -> bool {
        match self.limits.get(row) {
            Some(limit) if limit.value == 0 => self.hit(row, limit.observe),
            Some(_) | None => false,
        }
    }

    /// The publish rates, each with the tokens that a PUBLISH of this size needs.
    fn publish_rates(&mut self, bytes: u64) -> [(Row, &mut Option<Rate>, u64); 2] {
        [
            (Row::PublishesPerSecond, &mut self.publishes, 1),
            (Row::PublishBytesPerSecond, &mut self.publish_bytes, bytes),
        ]
    }

    /// Microseconds until there are tokens for a PUBLISH of this size; `None` if there are now. Records any
    /// shortfall in the rates.
    fn publish_wait(&mut self, bytes: u64, now: Mono) -> Option<u64> {
        let rates = self.publish_rates(bytes).into_iter();
        let enforced = rates.filter_map(|(_, rate, n)| Some((rate.as_mut().filter(|r| !r.observe)?, n)));
        enforced.filter_map(|(rate, n)| (!rate.is_ready(n, now)).then(|| rate.wait(n))).max()
    }
}

impl Quotas {
    /// Whether a packet must stay in the input buffer to wait for tokens or for the home shard's response.
    pub(crate) fn must_wait(
        &mut self,
        cx: &mut Context,
        id: ConnId,
        session: SessionId,
        frame: &codec::Frame<'_>,
    ) -> bool {
        let Some(conn) = cx.clients.live_conn(id) else { return false };
        let tenant = conn.tenant();
        let kind = frame.first >> 4;
        if kind == PacketType::Publish as u8 {
            if conn.is_connector()
                && let Ok(Packet::Publish(publish)) = codec::decode(frame, conn.version())
                && is_retry_topic(publish.topic)
            {
                return false;
            }
            // A service's PUBACKs are ordered, so a pause in one tenant would stall all others.
            return self.awaits_retained_quota(cx, id, frame)
                || !cx.clients.is_service(session) && self.throttled(cx, id, tenant, frame.total as u64);
        }
        kind == PacketType::Subscribe as u8 && self.awaits_filter_quota(cx, id, session, tenant, frame)
    }

    /// Requests quota for a retained publish from the home shard if necessary. Returns true while that is
    /// pending.
    fn awaits_retained_quota(&mut self, cx: &mut Context, id: ConnId, frame: &codec::Frame<'_>) -> bool {
        let Some(conn) = cx.clients.conn(id) else { return false };
        let (tenant, version) = (conn.tenant(), conn.version());
        let may_retain = frame.first & 1 != 0 || cx.policies.of(tenant).sparkplug;
        if !may_retain || !self.limits_retained(tenant) || cx.home(tenant) == cx.me {
            return false;
        }
        let Some(conn) = cx.clients.conn(id) else { return false };
        let Ok(Packet::Publish(publish)) = codec::decode(frame, version) else { return false };
        let name: String = match publish.props.topic_alias() {
            Some(alias) if publish.topic.is_empty() => match conn.aliases_in().get(alias) {
                Ok(topic) => String::from(topic),
                Err(_) => return false,
            },
            Some(_) | None => String::from(publish.topic),
        };
        if publish.payload.is_empty() || !publish.retain && !sparkplug::is_birth(&name) {
            return false;
        }
        let name = if publish.retain { name } else { [sparkplug::PREFIX, &name].concat() };
        let size = size_of_publish(&publish, &name);
        self.request_retained(cx, id, tenant, &name, size)
    }

    /// Takes the tokens for a publish, or queues the connection and returns true if a rate is exhausted.
    fn throttled(&mut self, cx: &mut Context, id: ConnId, tenant: TenantId, bytes: u64) -> bool {
        let now = cx.clients.now.mono;
        let has_turn = cx.clients.conn(id).is_some_and(|c| c.quota().has_publish_turn());
        let Some(quota) = self.quota(tenant) else { return false };
        if quota.publishes.is_none() && quota.publish_bytes.is_none() {
            return false;
        }
        let behind = !quota.waiting.is_empty() && !has_turn;
        let mut wait = 0;
        let mut over = None;
        for (row, rate, n) in quota.publish_rates(bytes) {
            let Some(rate) = rate.as_mut().filter(|r| !r.observe) else { continue };
            if behind || !rate.is_ready(n, now) {
                over = Some(row);
                wait = wait.max(rate.wait(n));
            }
        }
        let Some(row) = over else {
            // A waiting packet is checked repeatedly, so an observed rate counts it only when it passes.
            let mut observed = [None; 2];
            for (slot, (row, rate, n)) in observed.iter_mut().zip(quota.publish_rates(bytes)) {
                match rate {
                    Some(rate) if rate.observe => *slot = (!rate.take_if_available(n, now)).then_some(row),
                    Some(rate) => rate.take(n),
                    None => {}
                }
            }
            for row in observed.into_iter().flatten() {
                quota.hit(row, true);
            }
            if let Some(conn) = cx.clients.conn(id) {
                conn.quota_mut().count_publish();
            }
            self.request_leases(cx, tenant);
            return false;
        };
        if !has_turn {
            // A connection that is still in its turn was counted when it first had to wait.
            quota.hit(row, false);
        }
        quota.waiting.push_back((id, bytes));
        if let Some(conn) = cx.clients.conn(id) {
            conn.quota_mut().wait_to_publish();
        }
        self.arm_rates(cx, tenant, wait);
        self.request_leases(cx, tenant);
        true
    }

    /// Starts a round that divides the available publish tokens among the waiting connections.
    pub(crate) fn begin_round(&mut self, now: Mono, tenant: TenantId) -> Option<Round> {
        let quota = self.quota(tenant)?;
        let left = quota.waiting.len();
        let tokens = quota.publishes.as_mut().filter(|r| !r.observe).map_or(u64::MAX, |r| r.tokens(now));
        let share = u32::try_from(tokens / (left.max(1) as u64)).unwrap_or(u32::MAX).max(1);
        Some(Round { tenant, left, share })
    }

    /// Unblocks the next publisher of a round, if there are tokens for its packet.
    pub(crate) fn next_publisher(&mut self, clients: &mut Clients, round: &mut Round) -> Option<ConnId> {
        let now = clients.now.mono;
        let quota = self.quota(round.tenant)?;
        loop {
            round.left = round.left.checked_sub(1)?;
            let (id, bytes) = quota.waiting.pop_front()?;
            let Some(conn) = clients.conn(id).filter(|c| c.quota().waits_to_publish()) else {
                continue;
            };
            if quota.publish_wait(bytes, now).is_some() {
                // Tokens accumulate for it because later publishers cannot take any.
                quota.waiting.push_front((id, bytes));
                return None;
            }
            conn.quota_mut().begin_publish_turn(round.share);
            return Some(id);
        }
    }

    /// Sets the timer, or requests a lease, for the publishers that are still waiting.
    pub(crate) fn schedule_publishers(&mut self, cx: &mut Context, tenant: TenantId) {
        let now = cx.clients.now.mono;
        let Some(quota) = self.quota(tenant) else { return };
        let Some((_, bytes)) = quota.waiting.front().copied() else { return };
        let wait = quota.publish_wait(bytes, now);
        self.arm_rates(cx, tenant, wait.unwrap_or(1));
        self.request_leases(cx, tenant);
    }

    /// Requests quota for new filters from the home shard if necessary. Returns true while that is pending, or while they
    /// wait for the loading of offline sessions.
    fn awaits_filter_quota(
        &mut self,
        cx: &mut Context,
        id: ConnId,
        session: SessionId,
        tenant: TenantId,
        frame: &codec::Frame<'_>,
    ) -> bool {
        let needs_home = self.limit(tenant, Row::Subscriptions).is_some() && cx.is_spread(tenant);
        if !needs_home && self.loading.is_none() {
            return false;
        }
        let Some(conn) = cx.clients.live_conn(id) else { return false };
        let version = conn.version();
        if conn.quota().has_filter_grant() {
            return false;
        }
        let Ok(Packet::Subscribe(packet)) = codec::decode(frame, version) else { return false };
        let Some(state) = cx.clients.live_session(session) else { return false };
        let new: BTreeSet<&str> = packet
            .filters
            .iter()
            .map(|(f, _)| f)
            .filter(|f| is_counted_filter(state.client_id(), f) && !state.subscriptions().contains_key(*f))
            .collect();
        let is_undecidable = |filter: &&str| {
            self.awaits_loading(tenant, Row::Subscriptions)
                || filter.starts_with("$share/") && self.awaits_loading(tenant, Row::SharedGroups)
        };
        if !state.client_id().starts_with(CONNECTOR_PREFIX) && new.iter().any(is_undecidable) {
            self.hold_subscribe(cx, id);
            return true;
        }
        if new.is_empty() || !needs_home {
            return false;
        }
        let (token, era) = (cx.new_token(), cx.rules_version);
        if let Some(conn) = cx.clients.conn(id) {
            conn.quota_mut().wait_for_home();
        }
        self.pending.insert(token, PendingRequest::Filters { conn: id });
        let (wants, partial) = (Wants::default(), new.len() as u32);
        super::send_home(
            cx,
            tenant,
            QuotaMsg::Request(QuotaRequest { tenant, token, era, wants, partial, moved: false }),
        );
        true
    }

    /// Acquires quota for a new filter. Returns false if none is left. `of_session` is the number of
    /// subscriptions that the session already has.
    pub(crate) fn take_filter(
        &mut self,
        cx: &mut Context,
        id: ConnId,
        tenant: TenantId,
        of_session: u64,
    ) -> bool {
        if self.over(tenant, Row::SubscriptionsPerClient, of_session + 1) {
            return false;
        }
        if !cx.is_spread(tenant) || self.limit(tenant, Row::Subscriptions).is_none() {
            return self.acquire_local(&cx.tenants, tenant, Row::Subscriptions);
        }
        cx.clients.conn(id).is_some_and(|c| c.quota_mut().take_filter())
    }

    /// Releases the quota that a SUBSCRIBE was granted but did not use.
    pub(crate) fn release_filters(&self, cx: &mut Context, id: ConnId, tenant: TenantId) {
        let left = cx.clients.conn(id).map_or(0, |c| c.quota_mut().take_filters());
        self.release(cx, tenant, Row::Subscriptions, u64::from(left));
    }

    /// Checks a filter against the tenant's size and feature limits, and caps its QoS.
    pub(crate) fn check_filter(
        &mut self,
        tenant: TenantId,
        filter: &str,
        shared: bool,
        options: &mut SubOptions,
    ) -> Result<(), Reason> {
        let Some(quota) = self.quota(tenant) else { return Ok(()) };
        let (bytes, levels) = topic::measure(filter);
        if quota.over(Row::TopicBytes, bytes) || quota.over(Row::TopicLevels, levels) {
            return Err(Reason::TOPIC_FILTER_INVALID);
        }
        if shared && quota.is_off(Row::SharedSubscriptions) {
            return Err(Reason::SHARED_SUBSCRIPTIONS_NOT_SUPPORTED);
        }
        if topic::filter::has_wildcard(filter) && quota.is_off(Row::Wildcards) {
            return Err(Reason::WILDCARD_SUBSCRIPTIONS_NOT_SUPPORTED);
        }
        if let Some(limit) = quota.limits.get(Row::MaxQos)
            && quota.over(Row::MaxQos, options.qos as u64)
        {
            options.qos = QoS::from_bits(limit.value as u8).unwrap_or(options.qos);
        }
        Ok(())
    }

    /// Checks a publish against the tenant's topic, QoS and retain limits.
    pub(crate) fn check_limited(
        &mut self,
        clients: &mut Clients,
        id: ConnId,
        tenant: TenantId,
        publish: &Publish<'_>,
        topic: &str,
    ) -> Result<(), Violation> {
        let Some(conn) = clients.live_conn(id) else { return Ok(()) };
        let (open, acks, v5) =
            (u64::from(conn.publishes().open()), conn.acks().len() as u64, conn.version() == Version::V5);
        let Some(quota) = self.quota(tenant) else { return Ok(()) };
        let violation = |reason, why, statement| Err(Violation { reason, why, statement });
        let (bytes, levels) = topic::measure(topic);
        if quota.over(Row::TopicBytes, bytes) || quota.over(Row::TopicLevels, levels) {
            let why = "topic larger than its tenant's limit";
            return violation(Reason::TOPIC_NAME_INVALID, why, "");
        }
        if quota.over(Row::MaxQos, publish.qos as u64) {
            let why = "QoS above the tenant's maximum";
            return violation(Reason::QOS_NOT_SUPPORTED, why, "MQTT-3.2.2-11");
        }
        if publish.retain && quota.is_off(Row::Retain) {
            let why = "RETAIN, but retain is off for the tenant";
            return violation(Reason::RETAIN_NOT_SUPPORTED, why, "MQTT-3.2.2-14");
        }
        // These two are enforced elsewhere, as announced in the CONNACK. Only observed limits are counted
        // here.
        if let Some(limit) = quota.limits.get(Row::ReceiveMaximum).filter(|l| l.observe)
            && publish.qos > QoS::AtMostOnce
            && (if v5 { open } else { acks }) >= limit.value
        {
            quota.hit(Row::ReceiveMaximum, true);
        }
        if let Some(limit) = quota.limits.get(Row::TopicAliasMaximum).filter(|l| l.observe)
            && publish.props.topic_alias().is_some_and(|a| u64::from(a) > limit.value)
        {
            quota.hit(Row::TopicAliasMaximum, true);
        }
        Ok(())
    }

    /// Whether [`Quotas::check_limited`] would accept a QoS 0 publish. Counts no hit.
    pub(crate) fn accepts_qos0(&self, tenant: TenantId, topic: &str, retain: bool) -> bool {
        let allows = |row: Row, value: u64| {
            self.limit(tenant, row).is_none_or(|limit| limit.observe || value <= limit.value)
        };
        let (bytes, levels) = topic::measure(topic);
        allows(Row::TopicBytes, bytes)
            && allows(Row::TopicLevels, levels)
            && allows(Row::Retain, u64::from(retain))
    }

    /// Counts a hit if a packet exceeds an observed size limit.
    pub(crate) fn observe_packet(&mut self, tenant: TenantId, total: usize) {
        if self.limit(tenant, Row::PacketSize).is_some_and(|l| l.observe) {
            self.over(tenant, Row::PacketSize, total as u64);
        }
    }

    /// Counts a hit of a limit that was enforced elsewhere, such as one announced in the CONNACK.
    pub(crate) fn count_limit_hit(&mut self, tenant: TenantId, row: Row) {
        if let Some(quota) = self.quota(tenant)
            && quota.limits.get(row).is_some_and(|l| !l.observe)
        {
            quota.hit(row, false);
        }
    }
}

/// The size of the message that a PUBLISH becomes, in bytes.
fn size_of_publish(publish: &Publish<'_>, topic: &str) -> u64 {
    let mut props = alloc::vec::Vec::new();
    let props = if publish.props.forwardable_is_all() {
        publish.props.raw().len()
    } else {
        publish.props.forwardable(&mut props);
        props.len()
    };
    (topic.len() + props + publish.payload.len()) as u64
}
