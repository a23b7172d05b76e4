//! Holds back a SUBACK or UNSUBACK until the change is stored and in effect on every shard. The operations that it waits
//! for have deadlines.

use crate::clients::Clients;
use crate::codec::{Packet, PropsBuf, Reason, SubAck, Version};
use crate::context::meter::FILTER_WORK;
use crate::delivery::{permissions, sharing};
use crate::ids::OpId;
use crate::ids::{ConnId, SessionId};
use crate::invariant::DebugExpect;
use crate::peer::GroupRef;
use crate::pending::ops::Op;
use crate::persistence;
use crate::persistence::filters;
use crate::retained::scan::ScanRequest;
use crate::shard::Shard;
use crate::shard::complete::reason_of;
use crate::shard::parts::{AckId, LargePacket};
use crate::shard::subscribe::Removals;
use crate::store::port::CommitResult;
use crate::store::read::ReadResult;
use crate::sys::FilterRefused;
use crate::tenant::memory::{OVER_SHARE, SESSION_TOO_LARGE};
use crate::topic;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

/// A Reason String of this size gets no further parts.
const MAX_REASON_BYTES: usize = 8 << 10;
/// A SUBSCRIBE with more filters is always written, because its filters are probed one after the other.
const MAX_PROBED_FILTERS: usize = 64;

/// The request that is acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequestKind {
    Subscribe,
    Unsubscribe,
}

/// A filter whose record is being written or deleted.
#[derive(Debug)]
pub(crate) struct FilterWrite {
    pub filter: Box<str>,
    /// The index of its reason code in the acknowledgement.
    pub index: usize,
    /// Identifies the SUBSCRIBE that last changed the subscription. If the subscription has another serial
    /// number when the write completes, a later SUBSCRIBE has replaced it and it is not removed.
    pub serial: u64,
    /// No earlier SUBSCRIBE for it has been confirmed.
    pub new: bool,
}

/// A SUBACK or UNSUBACK that has not been sent yet.
#[derive(Debug)]
pub(crate) struct PendingSubAck {
    pub kind: RequestKind,
    pub conn: ConnId,
    pub session: SessionId,
    pub packet_id: u16,
    pub codes: Vec<u8>,
    /// The Reason String. It names the rules that denied filters only if denials may be explained.
    pub why: String,
    /// Number of responses still missing from the store, other shards and group leaders.
    pub pending: u32,
    /// Retained messages to send afterwards.
    pub scans: Vec<ScanRequest>,
    /// The filters in the commit, which are rolled back if it fails.
    pub stored: Vec<FilterWrite>,
    /// The token, filter and index in `codes` of each group join, sorted by token.
    pub joins: Vec<(u64, Box<str>, usize)>,
}

impl PendingSubAck {
    /// Whether the store already holds all subscriptions of this SUBSCRIBE as they are.
    pub fn repeats_stored(&self, clients: &mut Clients) -> bool {
        let Some(session) = clients.session(self.session) else { return false };
        // Groups and connectors depend on the write itself.
        let is_saved = |FilterWrite { filter, .. }: &FilterWrite| {
            !filter.starts_with('$')
                && session.subscriptions().get(filter).is_some_and(|known| known.is_saved())
        };
        (1..=MAX_PROBED_FILTERS).contains(&self.stored.len())
            && session.stored().uncertain_filters().next().is_none()
            && self.stored.iter().all(is_saved)
    }

    /// Adds to the Reason String.
    pub fn explain(&mut self, why: &str) {
        // Each part of a large packet can name the same limit.
        if self.why == why || self.why.len() > MAX_REASON_BYTES {
            return;
        }
        if !self.why.is_empty() && !why.is_empty() {
            self.why.push_str("; ");
        }
        self.why.push_str(why);
    }
}

impl Shard {
    /// Registers a pending acknowledgement. The connection's later publishes wait for it.
    pub(crate) fn add_pending_ack(&mut self, ack: PendingSubAck) -> (u32, u32) {
        if let Some(conn) = self.cx.clients.conn(ack.conn) {
            conn.pipeline_mut().begin_subscription();
        }
        let conn = ack.conn;
        let id = self.pending_acks.insert(ack);
        if let Some(whole) = self.parts.add_ack(conn, id).and_then(|whole| self.whole_ack(whole)) {
            whole.pending += 1;
        }
        id
    }

    /// Registers the acknowledgement of a packet that is handled in parts. It waits for [`Shard::end_parts`], and for those
    /// of the parts. Filters that no part handles are refused.
    pub(super) fn begin_parts(&mut self, conn: ConnId, session: SessionId, packet: &LargePacket) {
        let ack = self.add_pending_ack(PendingSubAck {
            kind: packet.kind,
            conn,
            session,
            packet_id: packet.packet_id,
            codes: alloc::vec![Reason::QUOTA_EXCEEDED.0; packet.filters],
            why: String::new(),
            pending: 1,
            scans: Vec::new(),
            stored: Vec::new(),
            joins: Vec::new(),
        });
        self.parts.begin(conn, ack, packet);
    }

    /// Records that no further part follows, because the packet is complete or its connection has closed.
    pub(super) fn end_parts(&mut self, conn: ConnId) {
        let Some(ack) = self.parts.end(conn) else { return };
        if let Some(whole) = self.whole_ack(ack) {
            whole.pending -= 1;
        }
        self.send_ack_if_ready(ack);
    }

    /// Merges a completed acknowledgement into that of its packet. Returns it if it is not that of a part.
    fn merge_part(&mut self, id: AckId, mut part: PendingSubAck) -> Option<PendingSubAck> {
        let Some((ack, first)) = self.parts.take_ack(id) else { return Some(part) };
        let whole = self.whole_ack(ack)?;
        whole.codes[first..][..part.codes.len()].copy_from_slice(&part.codes);
        whole.explain(&part.why);
        whole.scans.append(&mut part.scans);
        whole.pending -= 1;
        self.send_ack_if_ready(ack);
        None
    }

    fn whole_ack(&mut self, ack_id: AckId) -> Option<&mut PendingSubAck> {
        let (idx, generation) = ack_id;
        self.pending_acks
            .get_mut(idx, generation)
            .debug_expect("a packet's acknowledgement outlives its parts")
    }

    /// A repeated SUBSCRIBE needs a write only to guarantee its retained messages. This asks whether one of its filters has
    /// any, from the scan with the index `first` on, and acknowledges the packet if none is left.
    pub(super) fn probe_retained(&mut self, ack_id: AckId, first: usize) {
        let Some(ack) = self
            .pending_acks
            .get_mut(ack_id.0, ack_id.1)
            .debug_expect("an acknowledgement waits for its probe")
        else {
            return;
        };
        if let Some(session) = self.cx.clients.session(ack.session) {
            if let Some((index, scan)) =
                ack.scans.iter().enumerate().skip(first).find(|(_, scan)| scan.replay > 0)
            {
                let tenant = session.tenant();
                let op = self.cx.begin(Op::RetainedProbe { ack: ack_id, index });
                return crate::retained::probe::send(&mut self.cx, &self.scans, tenant, &scan.filter, op);
            }
            // A message that is retained from now on arrives through the subscription.
            for scan in ack.scans.extract_if(.., |scan| scan.replay > 0) {
                session.replays_mut().end(scan.replay);
            }
        }
        ack.pending -= 1;
        self.send_ack_if_ready(ack_id);
    }

    pub(super) fn retained_probed(&mut self, op: OpId, is_empty: bool) {
        match self.cx.ops.end(op) {
            Some(Op::RetainedProbe { ack, index }) if is_empty => self.probe_retained(ack, index + 1),
            Some(Op::RetainedProbe { ack, .. }) => self.store_replays(ack),
            _ => {}
        }
    }

    /// Handles the store's response about a replay that starts at a position.
    pub(super) fn replay_gap_read(&mut self, ack_id: AckId, note: &str, result: ReadResult) {
        let Some(ack) = self
            .pending_acks
            .get_mut(ack_id.0, ack_id.1)
            .debug_expect("an acknowledgement waits for its read")
        else {
            return;
        };
        if result.into_seek().is_some_and(|found| found.has_gap) {
            ack.explain(note);
        }
        ack.pending -= 1;
        self.send_ack_if_ready(ack_id);
    }

    /// Writes the filters of a repeated SUBSCRIBE after all, except for those that were unsubscribed during the probe.
    fn store_replays(&mut self, ack_id: AckId) {
        let (idx, generation) = ack_id;
        let Some(ack) =
            self.pending_acks.get_mut(idx, generation).debug_expect("an acknowledgement waits for its probe")
        else {
            return;
        };
        let mut replays = BTreeMap::new();
        if let Some(session) = self.cx.clients.session(ack.session) {
            ack.stored.retain(|stored| {
                session
                    .subscriptions()
                    .get(&stored.filter)
                    .is_some_and(|known| known.is_confirmed() && !known.is_leaving())
            });
            replays.extend(
                ack.stored
                    .iter()
                    .map(|stored| (&*stored.filter, session.replays().latest_of(&stored.filter))),
            );
        }
        let put = |(filter, replay)| {
            filters::filter_put(&mut self.cx.clients, &self.cx.tenants, ack.session, filter, replay)
        };
        let writes = Vec::from_iter(replays.into_iter().filter_map(put));
        if writes.is_empty() {
            ack.pending -= 1;
            return self.send_ack_if_ready(ack_id);
        }
        persistence::commit_for(&mut self.cx, ack.session, Op::Subscription { idx, generation }, writes);
    }

    /// Handles the result of the commit for a SUBSCRIBE or UNSUBSCRIBE.
    pub(crate) fn subscription_stored(&mut self, ack_id: (u32, u32), result: &CommitResult) {
        let Some(ack) = self
            .pending_acks
            .get_mut(ack_id.0, ack_id.1)
            .debug_expect("an acknowledgement waits for its commit")
        else {
            return;
        };
        ack.pending -= 1;
        let PendingSubAck { session, kind, conn, .. } = *ack;
        let stored = core::mem::take(&mut ack.stored);
        let reason = reason_of(result);
        match (kind, reason.is_error()) {
            (RequestKind::Subscribe, false) => {
                for FilterWrite { filter, index, serial, .. } in stored {
                    let present = self.cx.clients.session(session).and_then(|s| s.subscription_mut(&filter));
                    let Some(subscription) = present else { continue };
                    subscription.confirm(serial);
                    let qos = subscription.options().qos;
                    if let Ok(Some(shared)) = topic::split_share(&filter) {
                        let token = self.groups.request_join(&mut self.cx, session, shared, qos, None);
                        self.wait_for_join(ack_id, token, &filter, index);
                    }
                }
            }
            (RequestKind::Subscribe, true) => {
                let scans = core::mem::take(&mut ack.scans);
                for stored in &stored {
                    ack.codes[stored.index] = reason.0;
                }
                if let Some(session) = self.cx.clients.session(session) {
                    scans.iter().for_each(|scan| session.replays_mut().end(scan.replay));
                }
                self.roll_back_subscribe(session, stored, result);
            }
            (RequestKind::Unsubscribe, false) => {
                let mut removals = Removals::default();
                for FilterWrite { filter, serial, .. } in stored {
                    self.finish_unsubscribe(session, &filter, serial, &mut removals);
                    filters::keep_if_in_flight(&mut self.cx, session, filter);
                }
                self.discard_unsubscribed(session, removals);
            }
            (RequestKind::Unsubscribe, true) => {
                // UNSUBACK has few reason codes (MQTT 5, 3.11.3), and only this one fits a store failure.
                for stored in &stored {
                    ack.codes[stored.index] = Reason::UNSPECIFIED_ERROR.0;
                }
                self.keep_filters(session, &stored, result);
                self.refuse_unsubscribe(ack_id);
            }
        }
        if *result == CommitResult::Unknown {
            // Whoever loads the session next may find the change, so the client must not be told that it was refused.
            self.disconnect(conn, reason);
        }
        if kind == RequestKind::Unsubscribe
            && let Some(conn) = self.cx.clients.conn(conn)
        {
            conn.pipeline_mut().end_unsubscribe();
            self.cx.clients.pump(session);
        }
        self.send_ack_if_ready(ack_id);
    }

    /// Makes the SUBACK wait for the response of a group's leader.
    fn wait_for_join(&mut self, ack_id: (u32, u32), token: u64, filter: &str, index: usize) {
        self.tokens.insert(token, ack_id);
        if let Some(ack) = self.pending_acks.get_mut(ack_id.0, ack_id.1) {
            ack.pending += 1;
            ack.joins.push((token, Box::from(filter), index));
        }
    }

    /// Removes the new subscriptions of a SUBSCRIBE that could not be stored.
    fn roll_back_subscribe(&mut self, session: SessionId, failed: Vec<FilterWrite>, result: &CommitResult) {
        let mut uncertain = Vec::new();
        let mut removals = Removals::default();
        for FilterWrite { filter, serial, new, .. } in failed {
            let present = self.cx.clients.session(session).and_then(|s| s.subscription_mut(&filter));
            // Skip a subscription that has been removed since, or that existed before.
            let present = match present {
                Some(present) if new => present,
                _ => continue,
            };
            if *result == CommitResult::Unknown {
                present.mark_doubtful();
            }
            if present.serial() != serial || present.is_confirmed() {
                // A later SUBSCRIBE has replaced it, or an earlier one has been stored meanwhile.
                continue;
            }
            let doubtful = present.is_doubtful();
            self.drop_subscription(session, &filter, &mut removals);
            if doubtful {
                uncertain.push(filter);
            }
        }
        self.finish_removals(session, removals);
        self.drop_unmatched(session);
        self.cx.clients.pump(session);
        // A write that timed out may have been applied, so its records are deleted.
        filters::mark_uncertain(&mut self.cx, session, uncertain);
    }

    /// Keeps the subscriptions of an UNSUBSCRIBE that could not be stored. After a timeout, their records may have been
    /// deleted, so they are written again.
    fn keep_filters(&mut self, session: SessionId, failed: &[FilterWrite], result: &CommitResult) {
        let mut uncertain = Vec::new();
        for FilterWrite { filter, serial, .. } in failed {
            let Some(state) = self.cx.clients.session(session) else { return };
            if let Some(subscription) = state.subscription_mut(filter).filter(|s| s.serial() == *serial) {
                subscription.cancel_leaving();
                if *result == CommitResult::Unknown {
                    uncertain.push(filter.clone());
                }
            }
        }
        filters::mark_uncertain(&mut self.cx, session, uncertain);
    }

    /// Disconnects an MQTT 3.x client whose UNSUBSCRIBE failed, because its UNSUBACK cannot report a failure.
    fn refuse_unsubscribe(&mut self, ack_id: (u32, u32)) {
        let Some(conn) = self
            .pending_acks
            .get(ack_id.0, ack_id.1)
            .map(|g| g.conn)
            .debug_expect("the caller has found the acknowledgement")
        else {
            return;
        };
        if self.cx.clients.conn(conn).is_some_and(|c| c.version() < Version::V5) {
            self.disconnect(conn, Reason::UNSPECIFIED_ERROR);
        }
    }

    /// Handles another shard's confirmation of an interest change.
    pub(crate) fn interest_confirmed(&mut self, token: u64) {
        if self.groups.join_step_done(&mut self.cx, token) {
            return;
        }
        let Some(ack_id) = self.tokens.get(&token).copied() else { return };
        let Some(ack) = self.pending_acks.get_mut(ack_id.0, ack_id.1) else {
            self.tokens.remove(&token);
            return;
        };
        ack.pending -= 1;
        self.send_ack_if_ready(ack_id);
    }

    /// Handles a group leader's response to a join. The join belongs to a SUBSCRIBE, to a subscription that is rejoining,
    /// or to a session that has moved away; or the response is a duplicate.
    pub(crate) fn join_answered(&mut self, token: u64, member: SessionId, group: GroupRef, ok: bool) {
        if self.orphan_joined(token, group, ok) {
            return;
        }
        let ack_id = self.tokens.remove(&token);
        let rejoined = self.groups.finish_join(token);
        let mut filter = None;
        if let Some((idx, generation)) = ack_id
            && let Some(ack) = self.pending_acks.get_mut(idx, generation)
            && let Ok(at) = ack.joins.binary_search_by_key(&token, |join| join.0)
        {
            let (_, name, index) = ack.joins[at].clone();
            ack.pending -= 1;
            if !ok {
                ack.codes[index] = Reason::QUOTA_EXCEEDED.0;
            }
            filter = Some(name);
        } else if let Some(name) = rejoined {
            if !self.cx.is_clustered() {
                // First, because the announcement tells the leaders that they have all claims.
                crate::delivery::restored_shares::claim(&mut self.cx, member, &name, group);
                if !self.groups.is_rejoining() {
                    self.announce_restored();
                    self.groups.read_claimed(&mut self.cx);
                }
            }
            filter = Some(name);
        } else if ok && self.groups.departing_filter(member, group).is_none() {
            sharing::joined_again(&mut self.cx, member, group);
        }
        if let Some(filter) = filter {
            sharing::before_rejoin(&mut self.cx, member, &filter, Some(group));
            let uid = self.cx.clients.uid_of(member);
            let member_ref = crate::peer::MemberRef { shard: self.cx.me, session: member, uid };
            match self.cx.clients.session(member).filter(|s| s.subscriptions().contains_key(&filter)) {
                Some(session) if ok => {
                    session.set_group(&filter, Some(group));
                    // The session may have come online since it sent the join.
                    sharing::report_presence_for(&mut self.cx, member, &filter);
                }
                Some(_) => {
                    // The subscription was stored before the group refused it, so its record has to be deleted.
                    let mut removals = Removals::default();
                    self.drop_subscription(member, &filter, &mut removals);
                    self.finish_removals(member, removals);
                    filters::mark_uncertain(&mut self.cx, member, [filter].into());
                }
                // The session has unsubscribed or ended meanwhile.
                None if ok => self.groups.unsubscribe(&mut self.cx, member_ref, &filter, group),
                None => {}
            }
            crate::delivery::completions::memberships_changed(&mut self.cx.clients, member);
        }
        if let Some(ack_id) = ack_id {
            self.send_ack_if_ready(ack_id);
        }
    }

    /// Sends the acknowledgement if no response is missing, and then starts sending the retained messages.
    pub(crate) fn send_ack_if_ready(&mut self, ack_id: (u32, u32)) {
        if self.pending_acks.get(ack_id.0, ack_id.1).is_none_or(|g| g.pending > 0) {
            return;
        }
        let Some(ack) =
            self.pending_acks.remove(ack_id.0, ack_id.1).debug_expect("the acknowledgement was just found")
        else {
            return;
        };
        self.tokens.retain(|_, g| *g != ack_id);
        if let Some(conn) = self.cx.clients.conn(ack.conn) {
            conn.pipeline_mut().end_subscription();
        }
        self.cx.resume_input(ack.conn);
        let Some(ack) = self.merge_part(ack_id, ack) else { return };
        self.cx.meter.charge(ack.scans.len() * FILTER_WORK);
        if !self.cx.clients.conn(ack.conn).is_some_and(|c| c.is_online()) {
            // A persistent session receives its retained messages when it reconnects.
            for request in ack.scans.into_iter().filter(|r| r.replay > 0) {
                self.scans.begin(&mut self.cx, ack.session, request);
            }
            return;
        }
        let mut codes = ack.codes;
        if ack.kind == RequestKind::Subscribe {
            for refused in codes.iter().filter_map(|code| FilterRefused::of(*code)) {
                self.cx.clients.counters.filters_refused[refused as usize] += 1;
            }
        }
        let Some(conn) = self.cx.clients.live_conn(ack.conn) else { return };
        if conn.version() < Version::V5 {
            // The only failure code of MQTT 3.1.1 is 0x80. MQTT 3.1 has none, but its clients read 0x80 as "not granted".
            for code in &mut codes {
                *code = if *code >= 0x80 { 0x80 } else { *code };
            }
        }
        let mut props = if ack.why.is_empty() {
            PropsBuf::new()
        } else if [OVER_SHARE, SESSION_TOO_LARGE].contains(&&*ack.why)
            || ack.why.starts_with(super::replay::NOTE_PREFIX)
        {
            permissions::reason_string(&mut self.cx.clients, ack.conn, &ack.why)
        } else {
            permissions::explanation(&mut self.cx.clients, ack.conn, &ack.why)
        };
        let Some(conn) = self.cx.clients.live_conn(ack.conn) else { return };
        let long = SubAck { packet_id: ack.packet_id, props: props.as_props(), codes: &codes };
        if Packet::SubAck(long).encoded_len(conn.version()) > conn.max_packet_out() as usize {
            // [MQTT-3.9.2-1] The Reason String is omitted if it does not fit.
            props = PropsBuf::new();
        }
        let body = SubAck { packet_id: ack.packet_id, props: props.as_props(), codes: &codes };
        let packet = match ack.kind {
            RequestKind::Subscribe => Packet::SubAck(body),
            RequestKind::Unsubscribe => Packet::UnsubAck(body),
        };
        if !self.cx.clients.write_if_fits(ack.conn, &packet) {
            self.disconnect(ack.conn, Reason::PACKET_TOO_LARGE);
            return;
        }
        for request in ack.scans {
            self.scans.begin(&mut self.cx, ack.session, request);
        }
    }
}
