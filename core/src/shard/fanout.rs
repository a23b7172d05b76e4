//! Delivers a message to its subscribers. A small fan-out runs immediately. A large one becomes a job that
//! `poll` runs in steps, and later messages queue behind it to preserve the order for every subscriber. A fan-out
//! is charged for the subscriptions that it visits, including those that receive nothing. Messages from other shards join
//! the queue once the step is over.

use crate::clients::direct::DirectReceiver;
use crate::conn::outbuf::SHARE_FROM;
use crate::context::Context;
use crate::delivery::offline;
use crate::effect::Effect;
use crate::ids::{ConnId, SessionId, SessionUid, ShardIx};
use crate::invariant::DebugExpect;
use crate::message::{Message, QoS};
use crate::peer::batch::RouteBatch;
use crate::peer::broadcast::Broadcast;
use crate::planted::{Planted, is_planted};
use crate::route_cache::{Peers, is_same};
use crate::session::outgoing::{Grant, Outgoing};
use crate::session::table::SessionTable;
use crate::session::{Sub, Target};
use crate::shard::{Shard, delete_tenant};
use crate::store::notice::StoreNotice;
use crate::store::port::Committed;
use crate::store::position::{Partition, Seq};
use crate::tenant::mount::TenantTopic;
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use smallvec::SmallVec;

/// Maximum number of subscribers served without a job.
const MAX_IMMEDIATE_FANOUT: usize = 2048;
/// The index nodes that a match may visit without a charge, so that ordinary traffic never ends a step.
const FREE_MATCH_NODES: u32 = 32;
/// Copying this many bytes counts as a further delivery, which bounds what one step adds to the output buffers.
const BYTES_PER_WORK: usize = 128;

/// An entry in the fan-out queue.
#[derive(Debug)]
pub(crate) enum Work {
    /// Committed appends, starting at index `next`.
    Committed { batch: Arc<Committed>, next: usize },
    /// Notices of the store, which keep their place among its announcements.
    Notices(Vec<StoreNotice>),
    /// An unlogged message that arrived while the queue was not empty.
    Offer { message: Arc<Message> },
    /// A connection whose next packet waits for the fan-outs queued before this entry.
    Resume { conn: ConnId },
    /// An admin request that must see the commits queued before this entry.
    Admin { token: u64, request: Box<crate::admin_request::AdminRequest> },
    /// The join that creates a group, which must not receive the messages queued before this entry.
    Join(Box<crate::peer::GroupJoin>),
    /// A fan-out in progress.
    Job {
        message: Arc<Message>,
        pos: Option<(Partition, Seq)>,
        passed: bool,
        targets: Vec<(Target, Grant)>,
        next: usize,
    },
}

/// Where a publisher's consecutive unlogged messages on one topic go on this shard, if they need no fan-out.
pub(super) enum LocalRoute {
    Nobody,
    /// One subscriber of QoS 0 messages that keeps up.
    Direct(DirectReceiver),
    /// One subscriber, which may have to queue a message.
    Session(SessionId, Grant),
}

impl LocalRoute {
    /// Returns false if this message needs a fan-out, after which the route is invalid.
    #[inline(always)]
    pub(super) fn deliver(&self, cx: &mut Context, item: &mut Outgoing<'_>) -> bool {
        match self {
            LocalRoute::Nobody => return true,
            LocalRoute::Direct(receiver) => {
                if !receiver.write(&mut cx.clients, &item.parts) {
                    return false;
                }
            }
            LocalRoute::Session(session, grant) => {
                cx.clients.offer(*session, item, grant, &cx.restrictions);
            }
        }
        cx.charge_rule_work();
        true
    }
}

/// The work of one delivery of a message.
fn delivery_work(item: &Outgoing<'_>) -> usize {
    let payload = item.parts.payload.len();
    let copied =
        item.parts.topic.len() + item.parts.props.len() + if payload < SHARE_FROM { payload } else { 0 };
    1 + copied / BYTES_PER_WORK
}

impl Shard {
    /// Routes an unlogged message to local subscribers, interested shards and other nodes. Returns false only
    /// if it certainly has no subscriber.
    #[inline(always)]
    pub(crate) fn route(&mut self, item: &mut Outgoing<'_>) -> bool {
        let clustered = self.cx.has_other_nodes();
        if clustered {
            self.cx.effects.push(Effect::Broadcast(Broadcast::Route(item.message())));
        }
        self.route_on_node(item) || clustered
    }

    /// Like [`Shard::route`], but not to other nodes.
    pub(crate) fn route_on_node(&mut self, item: &mut Outgoing<'_>) -> bool {
        let remote = self.cx.shards > 1 && self.route_to_peers(item);
        if !self.work.is_empty() {
            // The publisher is charged now, or it could fill the queue in one step.
            let subscribers = self.cached_subscribers(item);
            self.cx.meter.charge(subscribers);
            self.queue_offer(item.message());
            return true;
        }
        self.fan_out(item) || remote
    }

    /// Whether matching the topic visits too many nodes of this shard's indexes. The matches are cached for
    /// the later steps, so a repeat of the connection's last topic costs two comparisons.
    #[inline(always)]
    pub(crate) fn is_over_match_budget(&mut self, topic: TenantTopic<'_>, qos: QoS) -> bool {
        !self.has_cached_matches(topic) && self.match_exceeds_budget(topic, qos)
    }

    /// Whether the publisher's cache holds the topic's matches in both of this shard's indexes.
    #[inline(always)]
    pub(super) fn has_cached_matches(&self, topic: TenantTopic<'_>) -> bool {
        let tenant = self.cx.tenants.get(topic.tenant().0 as usize);
        tenant.zip(self.publisher_cache.as_ref()).is_some_and(|(tenant, cache)| {
            cache.has_lists(tenant.index().generation())
                && (tenant.durable().is_empty() || cache.has_durable(tenant.durable().generation()))
        })
    }

    /// Matches the topic in the indexes whose results are not cached.
    fn match_exceeds_budget(&mut self, topic: TenantTopic<'_>, qos: QoS) -> bool {
        let may_log = self.may_log(topic, qos);
        let tenant = topic.tenant();
        let topic = topic.local();
        let budget = self.cx.clients.settings.max_match_nodes;
        let Some(tenant) = self.cx.tenants.get_mut(tenant.0 as usize) else { return false };
        let cache = &mut self.publisher_cache;
        let live = tenant.index().generation();
        let durable = tenant.durable().generation();
        let mut visited = 0;
        if !cache.as_ref().is_some_and(|c| c.has_lists(live)) {
            self.cx.lists.clear();
            visited = tenant.index().matches_within(topic, budget, &mut self.cx.lists);
            self.cx.meter.charge(visited.saturating_sub(FREE_MATCH_NODES) as usize);
            if visited <= budget
                && let Some(cache) = cache
            {
                cache.set_lists(topic, live, &self.cx.lists);
            }
        }
        if visited <= budget
            && may_log
            && !tenant.durable().is_empty()
            && !cache.as_ref().is_some_and(|c| c.has_durable(durable))
        {
            self.cx.lists.clear();
            visited = tenant.durable().matches_within(topic, budget, &mut self.cx.lists);
            self.cx.meter.charge(visited.saturating_sub(FREE_MATCH_NODES) as usize);
            if visited <= budget
                && let Some(cache) = cache
            {
                cache.set_durable(topic, durable, !self.cx.lists.is_empty());
            }
        }
        self.cx.clients.counters.match_over_budget += u64::from(visited > budget);
        visited > budget
    }

    /// Whether a connected session or a group on any shard may subscribe to this topic.
    pub(super) fn wants_live(&mut self, topic: TenantTopic<'_>) -> bool {
        let tenant = topic.tenant().0 as usize;
        let topic = topic.local();
        let Some(tenant) = self.cx.tenants.get_mut(tenant) else { return false };
        let known = self.publisher_cache.as_ref().and_then(|c| c.lists(topic, tenant.index().generation()));
        let here = match known {
            Some(lists) => !lists.is_empty(),
            None => {
                self.cx.lists.clear();
                tenant.index().matches(topic, &mut self.cx.lists);
                !self.cx.lists.is_empty()
            }
        };
        here || tenant.remote.iter().any(|r| !r.live.is_empty() && r.live.may_match(topic))
    }

    fn queue_offer(&mut self, message: Arc<Message>) {
        let is_shared = self.cx.tenancy.registry.numbers() > 1;
        self.work.push(message.tenant, Work::Offer { message }, is_shared);
    }

    /// The local subscriptions of a message that is being published; 0 if they are not known.
    fn cached_subscribers(&self, item: &Outgoing<'_>) -> usize {
        let Some(index) = self.cx.tenants.get(item.parts.tenant.0 as usize).map(|t| t.index()) else {
            return 0;
        };
        let lists = self.publisher_cache.as_ref().and_then(|c| c.lists(item.parts.topic, index.generation()));
        lists.unwrap_or_default().iter().map(|list| index.list(*list).len()).sum()
    }

    fn route_to_peers(&mut self, item: &mut Outgoing<'_>) -> bool {
        let Some(tenant) = self.cx.tenants.get(item.parts.tenant.0 as usize) else { return false };
        let topic = item.parts.topic;
        let version = tenant.remote_version;
        if let Some(peers) = self.publisher_cache.as_ref().and_then(|cache| cache.peers(topic, version)) {
            peers.iter().for_each(|shard| self.cx.route_to(*shard, item));
            return !peers.is_empty();
        }
        let mut peers = Peers::new();
        if tenant.remote.iter().any(|r| !r.live.is_empty()) {
            // All interests of a process share their seed, so the topic is hashed once for all of them.
            let keys = tenant.own_live().keys_of_topic(topic);
            let shards = (0..self.cx.shards).map(ShardIx).zip(&tenant.remote);
            peers.extend(shards.filter(|(_, r)| r.live.may_match_keys(&keys)).map(|(shard, _)| shard));
        }
        if let Some(cache) = &mut self.publisher_cache {
            cache.set_peers(topic, version, &peers);
        }
        peers.iter().for_each(|shard| self.cx.route_to(*shard, item));
        !peers.is_empty()
    }

    /// Fans out a batch of unlogged messages from another shard.
    pub(crate) fn handle_routed_batch(&mut self, batch: &RouteBatch) {
        let mut previous_source = None;
        let mut previous_topic = "";
        let mut repeats = 0u32;
        let mut route: Option<LocalRoute> = None;
        for parts in batch.iter() {
            if !self.work.is_empty() || self.cx.is_step_over() {
                self.queue_offer(parts.to_shared());
                continue;
            }
            let source = Some((parts.tenant, parts.publisher, parts.qos));
            let topic = parts.tenant_topic();
            let mut item = Outgoing::borrowed(parts);
            if !item.parts.retain && source == previous_source && is_same(topic.local(), previous_topic) {
                repeats += 1;
                if repeats == 1 {
                    route = self.local_route(topic, item.parts.qos, item.parts.publisher);
                }
                if let Some(route) = &route
                    && route.deliver(&mut self.cx, &mut item)
                {
                    continue;
                }
            } else {
                previous_source = source;
                previous_topic = topic.local();
                repeats = 0;
            }
            route = None;
            self.fan_out(&mut item);
        }
    }

    /// The route of unlogged messages without RETAIN, if the topic's matches are cached.
    pub(super) fn local_route(
        &self,
        topic: TenantTopic<'_>,
        qos: QoS,
        publisher: SessionUid,
    ) -> Option<LocalRoute> {
        if is_planted(Planted::MountForgotten) {
            return None;
        }
        let index = self.cx.tenants.get(topic.tenant().0 as usize)?.index();
        let lists = match &self.publisher_cache {
            Some(own) => own.lists(topic.local(), index.generation())?,
            None => self.routes.lists(topic.tenant(), topic.local(), index.generation())?,
        };
        let &[only] = lists else { return lists.is_empty().then_some(LocalRoute::Nobody) };
        let [sub] = index.list(only) else { return None };
        let Target::Session(session) = sub.key.target() else { return None };
        let grant = grant_of(sub, &self.cx.clients.sessions, publisher, false)?;
        if qos > QoS::AtMostOnce {
            return Some(LocalRoute::Session(session, grant));
        }
        DirectReceiver::new(&self.cx.clients, &self.cx.restrictions, topic.tenant(), session, grant)
            .map(LocalRoute::Direct)
    }

    /// Fans out an unlogged message from another shard or node.
    pub(crate) fn handle_routed(&mut self, message: Arc<Message>) {
        if self.work.is_empty() && !self.cx.is_step_over() {
            self.fan_out(&mut Outgoing::shared(&message, None));
        } else {
            self.queue_offer(message);
        }
    }

    /// Delivers to this shard's subscribers, or starts a job that does. Returns whether there are any.
    fn fan_out(&mut self, item: &mut Outgoing<'_>) -> bool {
        let mounted = if is_planted(Planted::MountForgotten) { 0 } else { item.parts.tenant.0 };
        let Some(tenant) = self.cx.tenants.get(mounted as usize) else { return false };
        let generation = tenant.index().generation();
        let topic = item.parts.topic;
        let cache = self.publisher_cache.as_mut();
        let known = match &cache {
            Some(own) => own.lists(topic, generation),
            None => self.routes.lists(item.parts.tenant, topic, generation),
        };
        // Most messages have at most one subscriber on a shard, and then there is nothing to charge or merge.
        if let Some([]) = known {
            return false;
        }
        if let Some(&[only]) = known
            && let [sub] = tenant.index().list(only)
            && let Target::Session(session) = sub.key.target()
            && let Some(grant) =
                grant_of(sub, &self.cx.clients.sessions, item.parts.publisher, item.parts.retain)
        {
            self.cx.clients.offer(session, item, &grant, &self.cx.restrictions);
            self.cx.charge_rule_work();
            return true;
        }
        let mut lists = core::mem::take(&mut self.cx.lists);
        let mut match_work = 0;
        lists.clear();
        if let Some(known) = known {
            lists.extend_from_slice(known);
        } else {
            let visited = tenant.index().matches(topic, &mut lists);
            match_work = visited.saturating_sub(FREE_MATCH_NODES) as usize;
            self.cx.meter.charge(match_work);
            // The publisher's shard accepted the message and it may be stored, so it is delivered even over
            // budget.
            self.cx.clients.counters.match_over_budget +=
                u64::from(visited > self.cx.clients.settings.max_match_nodes);
            match cache {
                Some(own) => own.set_lists(topic, generation, &lists),
                None => self.routes.set(item.parts.tenant, topic, generation, &lists),
            }
        }
        let total: usize = lists.iter().map(|l| tenant.index().list(*l).len()).sum();
        // The size of an input already bounds the first delivery of each of its messages.
        self.cx.meter.charge(total.saturating_sub(1) * delivery_work(item));
        self.fanout_load.note_cost(item.parts.tenant, total + match_work);
        let single = lists.len() == 1;
        if single && total <= MAX_IMMEDIATE_FANOUT {
            // Fast path: a single list has no subscriber twice.
            let mut groups: SmallVec<(u32, u32), 2> = SmallVec::new();
            for sub in tenant.index().list(lists[0]) {
                match sub.key.target() {
                    Target::Session(session) => {
                        let grant =
                            grant_of(sub, &self.cx.clients.sessions, item.parts.publisher, item.parts.retain);
                        if let Some(grant) = grant {
                            self.cx.clients.offer(session, item, &grant, &self.cx.restrictions);
                        } else {
                            self.cx.clients.skip_message(session, item);
                        }
                    }
                    Target::Group { idx, generation } => groups.push((idx, generation)),
                }
            }
            self.cx.lists = lists;
            self.cx.charge_rule_work();
            for group in groups {
                self.groups.offer(&mut self.cx, group, item);
            }
            return total > 0;
        }
        let mut targets: Vec<(Target, Grant)> = Vec::new();
        if total > 0 {
            let mut subs: Vec<Sub> = Vec::with_capacity(total);
            for list in &lists {
                subs.extend_from_slice(tenant.index().list(*list));
            }
            if !single {
                subs.sort_by_key(|s| s.key);
            }
            merge(&subs, &self.cx.clients.sessions, item.parts.publisher, item.parts.retain, &mut targets);
            for sub in subs.iter().filter(|sub| sub.no_local()) {
                if let Target::Session(session) = sub.key.target() {
                    self.cx.clients.skip_message(session, item);
                }
            }
        }
        self.cx.lists = lists;
        if total <= MAX_IMMEDIATE_FANOUT {
            for (target, grant) in &targets {
                self.deliver(*target, item, grant);
            }
        } else {
            let message = item.message();
            let pos = item.pos;
            let passed = item.passed;
            let job = Work::Job { message, pos, passed, targets, next: 0 };
            self.work.put_back(0, job);
        }
        total > 0
    }

    fn deliver(&mut self, target: Target, item: &mut Outgoing<'_>, grant: &Grant) {
        match target {
            Target::Session(session) => self.cx.clients.offer(session, item, grant, &self.cx.restrictions),
            Target::Group { idx, generation } => self.groups.offer(&mut self.cx, (idx, generation), item),
        }
        self.cx.charge_rule_work();
    }

    /// Runs the first entry of the fan-out queue, within the budget.
    pub(crate) fn step_fanout(&mut self, budget: &mut u32) {
        let Some(work) = self.work.pop().debug_expect("the caller has checked the queue") else {
            return;
        };
        match work {
            Work::Offer { message } => {
                *budget = budget.saturating_sub(1);
                self.fan_out(&mut Outgoing::shared(&message, None));
                self.deduct_fanout(budget);
            }
            Work::Notices(notices) => {
                for notice in notices {
                    super::notices::handle(self, notice);
                }
                self.announcement_delivered();
            }
            Work::Resume { conn } => self.fanned_out(conn),
            Work::Admin { token, request } => self.handle_admin(token, *request),
            Work::Join(join) => {
                *budget = budget.saturating_sub(1);
                self.groups.join(&mut self.cx, &mut self.quotas, *join);
            }
            Work::Committed { batch, next } => self.step_committed(batch, next, budget),
            Work::Job { message, pos, passed, targets, next } => {
                let mut item = Outgoing::shared(&message, pos);
                item.passed = passed;
                let mut end = next;
                let work = delivery_work(&item);
                for (target, grant) in targets[next..].iter().take((*budget as usize).div_ceil(work)) {
                    self.deliver(*target, &mut item, grant);
                    end += 1;
                    if self.cx.is_step_over() {
                        break;
                    }
                }
                *budget = budget.saturating_sub(((end - next) * work) as u32);
                if end == targets.len() {
                    if let Some((partition, seq)) = pos {
                        self.cx.clients.head.raise(partition, seq);
                    }
                } else {
                    self.work.put_back(0, Work::Job { message, pos, passed, targets, next: end });
                }
            }
        }
    }

    /// Deducts the work of a message from the queue.
    #[inline]
    fn deduct_fanout(&mut self, budget: &mut u32) {
        let work = self.cx.meter.take();
        self.fanout_load.observe(work);
        *budget = budget.saturating_sub(work);
    }

    /// Delivers a batch of stored messages from index `next`, and advances the shard's log position past
    /// each. The rest of the batch is queued again if the budget runs out or a message needs a job.
    fn step_committed(&mut self, batch: Arc<Committed>, mut next: usize, budget: &mut u32) {
        let partition = batch.partition;
        while let Some(entry) = batch.entries.get(next) {
            if *budget == 0 {
                self.work.put_back(0, Work::Committed { batch, next });
                return;
            }
            // Apply the records committed before this message first, such as group members and session
            // owners.
            let before =
                next.checked_sub(1).and_then(|last| batch.entries.get(last)).map_or(Seq(0), |e| e.seq);
            self.records_between(&batch, before, entry.seq);
            next += 1;
            *budget -= 1;
            let append = &entry.append;
            if append.retain {
                self.set_retained(partition, entry.seq, &append.message);
            }
            if append.log && append.spill.is_none() {
                offline::count_backlogs(&mut self.cx, &mut self.quotas, &append.message, entry.seq);
                self.expiry.note(&append.message);
            }
            if append.spill.is_none() && !delete_tenant::is_part_of_deletion(&self.cx, append) {
                let before = self.work.len();
                let mut item =
                    Outgoing::shared(&append.message, append.log.then_some((partition, entry.seq)));
                item.passed = !append.log;
                self.fan_out(&mut item);
                self.deduct_fanout(budget);
                let began_job = self.work.len() > before;
                if began_job {
                    // The job is at the front of the queue, and the rest of the batch must follow it.
                    self.work.put_back(1, Work::Committed { batch, next });
                    return;
                }
            }
            self.cx.clients.head.raise(partition, entry.seq);
        }
        let last = batch.entries.last().map_or(Seq(0), |e| e.seq);
        self.records_between(&batch, last, Seq(u64::MAX));
        self.cx.clients.head.raise(partition, batch.upto);
        self.fanout_load.batch_delivered(batch.entries.len());
        self.announcement_delivered();
    }

    fn announcement_delivered(&mut self) {
        self.commits.delivered += 1;
        self.pass_fences();
        self.scans.head_moved(&self.cx.clients.head);
        self.scans.answer_early_gets(&mut self.cx);
    }

    /// Applies a batch's shared records whose sequence is between `after` and `upto`.
    fn records_between(&mut self, batch: &Committed, after: Seq, upto: Seq) {
        // This runs for each message. The records are sorted, so a binary search avoids rescanning them.
        let first = batch.records.partition_point(|r| r.seq <= after);
        for record in batch.records[first..].iter().take_while(|r| r.seq < upto) {
            self.record_seen(record);
        }
    }

    /// Updates the retained index on the tenant's home shard. Commits arrive in sequence order, so the last
    /// one wins.
    fn set_retained(&mut self, partition: Partition, seq: Seq, message: &Arc<Message>) {
        if self.cx.home(message.tenant) != self.cx.me {
            return;
        }
        if self.cx.is_clustered() {
            self.scans.cache().announced(&mut self.cx.tenants, seq, message);
            if !message.payload().is_empty() {
                self.quotas.end_retain_reservation(&mut self.cx.tenants, message.tenant, message.topic());
            }
            return;
        }
        let Some(tenant) = self.cx.tenants.get_mut(message.tenant.0 as usize) else { return };
        if message.payload().is_empty() {
            // [MQTT-3.3.1-6], [MQTT-3.3.1-7]
            tenant.remove_retained(message.topic());
        } else {
            self.cx.set_stored_retained(partition, seq, message);
            self.quotas.end_retain_reservation(&mut self.cx.tenants, message.tenant, message.topic());
        }
    }
}

/// The delivery options of one subscription; `None` for the publisher's own message under No Local
/// [MQTT-3.8.3-3].
#[inline(always)]
fn grant_of(sub: &Sub, sessions: &SessionTable, publisher: SessionUid, retain: bool) -> Option<Grant> {
    if sub.no_local()
        && let Target::Session(id) = sub.key.target()
        && sessions.get(id.idx, id.generation).is_some_and(|s| s.uid() == publisher)
    {
        return None;
    }
    let mut sub_ids = SmallVec::new();
    if sub.id != 0 {
        sub_ids.push(sub.id);
    }
    Some(Grant { qos: sub.qos(), retain: retain && sub.retain_as_published(), sub_ids })
}

/// Merges a session's overlapping subscriptions into one delivery with the highest QoS and all Subscription
/// Identifiers [MQTT-3.3.4-2], [MQTT-3.3.4-3]. `subs` must be sorted by key.
fn merge(
    subs: &[Sub],
    sessions: &SessionTable,
    publisher: SessionUid,
    retain: bool,
    out: &mut Vec<(Target, Grant)>,
) {
    let mut last = None;
    for sub in subs {
        let Some(grant) = grant_of(sub, sessions, publisher, retain) else { continue };
        if last == Some(sub.key)
            && let Some((Target::Session(_), merged)) = out.last_mut()
        {
            merged.qos = merged.qos.max(grant.qos);
            merged.retain |= grant.retain;
            merged.sub_ids.extend(grant.sub_ids);
            continue;
        }
        last = Some(sub.key);
        out.push((sub.key.target(), grant));
    }
}
