//! The encoding of a shard's input types. Types with private fields define theirs next to their definition.
//!
//! Any change here, other than a new variant with a new number, needs a new [`super::FORMAT`].

use crate::admin_request::{AdminRequest, SessionFilter};
use crate::authz::{
    Acl, Action, Conditions, Effect as RuleEffect, Grant, Network, OrderedRule, QosSet, Rule, RuleList,
    Subject, Template,
};
use crate::cluster::ClusterConfig;
use crate::cluster::moving::MoveOrder;
use crate::codec::{Reason, Version};
use crate::field::{Field, Sink, Source, fields, named_fields, newtypes, variants};
use crate::identity::{Claims, Identity};
use crate::ids::{ConnId, NodeId, OpId, SessionId, SessionUid, ShardIx, TenantId};
use crate::message::QoS;
use crate::peer::broadcast::Broadcast;
use crate::peer::quota::{QuotaMsg, QuotaRequest, QuotaResponse, Used, Wants};
use crate::peer::sequenced::SequencedMessage;
use crate::peer::{GroupJoin, GroupRef, InterestChange, InterestKind, MemberRef, PeerMsg, Settled};
use crate::session::record::SessionRecord;
use crate::settings::{OfflineLimits, Settings, WhenFull};
use crate::store::exempt::{Exempt, OwnMessages};
use crate::store::key::{Key, Space};
use crate::store::port::{
    Append, CommitResult, Committed, CommittedEntry, CommittedRecord, Durability, Expect, Refusal, Restored,
};
use crate::store::position::{Partition, Position, Seq};
use crate::store::read::{
    BacklogScope, Continuation, HistoryReader, LogEntry, LogFilter, LogPage, LogRead, Measured, Measurement,
    Read, ReadResult, SeekResult, Since,
};
use crate::sys::TenantCounters;
use crate::tenant::Tenancy;
use crate::tenant::limits::{Limit, Row, TenantLimits};
use crate::time::{Mono, Wall};
use crate::topic::Limits as TopicLimits;
use alloc::string::ToString;
use alloc::vec::Vec;
use bytes::Bytes;
use core::net::IpAddr;

newtypes!(TenantId, ShardIx, SessionUid, NodeId, Partition, Seq, Mono, Wall, Reason);

fields! {
    ConnId { idx, generation }
    SessionId { idx, generation }
    OpId { idx, generation }
    ClusterConfig { node, lease_ms, grace_ms }
    Tenancy { registry, rules, limits }
    Identity { tenant, principal, expires, claims }
    Claims { superuser, attributes, groups, source }
    InterestChange { tenant, kind, key, on }
    GroupRef { leader, idx, generation }
    MemberRef { shard, session, uid }
    GroupJoin { tenant, group, filter, member, qos, persistent, window, start, since, holds, token }
    QuotaRequest { tenant, token, era, wants, partial, moved }
    QuotaResponse { tenant, token, era, wants, granted, refused }
    Used { counted, rates }
    SequencedMessage { epoch, number, acknowledged, places, msg }
    MoveOrder { within_ms, references }
    SessionFilter { client_prefix, user, connected }
    Append { message, partition, log, retain, spill }
    Committed { partition, entries, records, upto }
    CommittedEntry { seq, append }
    LogEntry { seq, message, spilled }
    LogPage { entries, lost, upto, trimmed, uncounted_upto }
    Measured { floor, dropped, kept, kept_bytes, has_oversized, upto }
    Exempt { larger_than, own }
    OwnMessages { publisher, except }
    SeekResult { position, has_gap }
    Continuation { place, is_current }
    LogRead { tenant, filters, spill_of, after, max_entries, max_bytes, now }
    LogFilter { filter, start }
    OrderedRule { name, origin, effect, action, topics, conditions, qos, retain }
    Conditions { tenants, users, client_ids, groups, sources, attributes }
    Rule { subject, grant, filter, line }
    Limit { value, observe }
    OfflineLimits { max_messages, max_bytes, when_full }
}

named_fields! {
    Settings {
        max_packet, receive_maximum, max_inflight_out, accept_v3, accept_v5, assign_client_id, max_qos,
        retain_available, wildcard_available, subscription_id_available, shared_available, topic_alias_max,
        topic_alias_out_max, keep_alive_max, session_expiry_max, v3_session_expiry, message_expiry_max,
        topic_limits, max_filters_per_subscribe, max_filters_per_session, max_match_nodes,
        max_user_properties, max_user_property_bytes, out_high_water, queue_messages, queue_bytes, stall_ms,
        store_deadline_ms, cursor_flush_ms, durability, offline, keep_qos0, application_max_bytes,
        application_clients, max_will_size, will_delay_max,
        packet_timeout_ms, payload_format_check, share_absence_ms, max_group_members,
        step_budget, sys_interval_ms, explain_denials, denials_kept, keep_alive_strict, queued_qos0,
        max_inflight_clean, retained_memory, emqx_prefixes, show_usernames, log_bytes, store_bytes, max_age_ms,
    }
    TopicLimits { max_bytes, max_levels, max_plus }
    TenantCounters {
        connected, sessions, subscriptions, retained, publish_in, publish_bytes_in, publish_out, connects,
        sessions_expired, publish_bytes_out, packets_in, responses_out, bytes_in, bytes_out, dropped, inflight,
        shared_groups, stored, stored_bytes,
    }
}

variants! {
    QoS { 0 AtMostOnce, 1 AtLeastOnce, 2 ExactlyOnce }
    Version { 3 V31, 4 V311, 5 V5 }
    Durability { 0 Memory, 1 Stored, 2 Synced }
    WhenFull { 0 DropOldest, 1 RefuseNew }
    InterestKind { 0 Live, 1 Durable }
    Settled { 0 Done, 1 Returned, 2 Unsure }
    Expect { 0 Any, 1 Absent, 2 Revision(revision) }
    CommitResult { 0 Done { last }, 1 Refused(why), 2 Unknown }
    Refusal { 0 Conflict { part, current }, 1 Full, 2 Unavailable, 3 TooLarge }
    BacklogScope { 0 Queued, 1 All }
    Measurement { 0 Count, 1 Size, 2 Purge, 3 Limit { max_count, max_bytes } }
    Since { 0 Start, 1 Time(time) }
    HistoryReader { 0 Group, 1 Admin }
    Read {
        0 Log { read, scope, stored },
        1 At { read, seqs },
        2 Bound { read, scope, measurement, exempt },
        3 Client { tenant, client, at_least },
        4 Barrier,
        5 History { read, since, reader },
        6 Seek { read, since },
        7 Payloads { tenant, wanted },
        8 Session { tenant, client },
        9 Owned { node, after },
        10 Retained { tenant, filter, after },
        11 LowWater { request, floors },
        12 FilterBarrier { tenant, filters }
    }
    Broadcast { 0 Route(message), 1 Claim { tenant, client, principal, at }, 2 Used(usage) }
    PeerMsg {
        0 Remains { node, any },
        1 Interest { token, changes },
        2 Fence { conn },
        3 InterestSeen { token },
        4 Full { tenant, session, filters, full },
        5 Route { message },
        6 Routes(batch),
        7 RetainedRead { tenant, cursor, fence, max, token },
        8 RetainedPage { token, cursor, entries, done },
        9 RetainedGet { tenant, session, fence, names },
        10 RetainedGot { session, entries },
        11 GroupJoin(join),
        12 Joined { token, member, group, ok },
        13 GroupLeave { group, member },
        14 GroupPresence { group, member, window },
        15 GroupDeliver { group, delivery, member, message, seq, qos },
        16 GroupRecall { group, member },
        17 GroupSettled { group, delivery, member, outcome },
        18 Quota(msg),
        19 SysReport { tenant, counters },
        30 DelayedBytes { tenant, bytes },
        20 GroupRequest { group, member },
        21 RetainedLoad { tenant, filters, conn },
        22 GroupStored { group, member, numbers }
    }
    QuotaMsg {
        0 Request(request),
        1 Response(response),
        2 Give { tenant, row, n },
        3 Took { tenant, row, n },
        4 Use { tenant, used },
        5 LeaseRequest { tenant, rate, want },
        6 Lease { tenant, rate, tokens, over },
        7 RetainRequest { tenant, token, topic, size },
        8 RetainResponse { token, held, refused },
        9 RetainGive { tenant, topic }
    }
    AdminRequest {
        0 Fence,
        1 Connections,
        2 Nodes,
        3 Sessions { tenant, from, max, filter },
        4 Session { tenant, client },
        5 Subscriptions { tenant, client, after, max },
        6 Disconnect { tenant, client, reason },
        7 EndSession { tenant, client },
        8 Retained { tenant, cursor, max },
        9 RemoveRetained { tenant, topic },
        10 Usage { tenant },
        11 Limits { tenant },
        12 Denials { tenant },
        13 Drops { tenant },
        14 DropSums,
        15 EndTenant { tenant },
        16 ForgetTenant { tenant },
        17 SessionWithBacklog { tenant, client },
        18 Orphans,
        19 Inspect(inspection),
        20 Lockout(lockout),
        21 BeginLoading,
        22 EndLoading
    }
    RuleEffect { 0 Allow, 1 Deny }
    Action { 0 Publish, 1 Subscribe, 2 Receive, 3 All, 4 SubscribePattern, 5 SubscribeLiteral }
    Grant { 0 Read, 1 Write, 2 ReadWrite, 3 Deny }
    Subject { 0 Anonymous, 1 User(user), 2 Pattern }
}

impl Field for IpAddr {
    fn put(&self, out: &mut Sink) {
        match self {
            IpAddr::V4(ip) => out.raw(&ip.octets()),
            IpAddr::V6(ip) => out.raw(&ip.octets()),
        }
    }
    fn take(from: &mut Source<'_>) -> Option<IpAddr> {
        let raw = from.raw()?;
        let v4 = <[u8; 4]>::try_from(raw).map(IpAddr::from).ok();
        v4.or_else(|| <[u8; 16]>::try_from(raw).map(IpAddr::from).ok())
    }
}

impl Field for Position {
    fn put(&self, out: &mut Sink) {
        self.iter().count().put(out);
        self.iter().for_each(|part| part.put(out));
    }
    fn take(from: &mut Source<'_>) -> Option<Position> {
        let mut position = Position::start();
        for _ in 0..from.number()? {
            let (partition, seq): (Partition, Seq) = Field::take(from)?;
            position.raise(partition, seq);
        }
        Some(position)
    }
}

impl Field for Wants {
    fn put(&self, out: &mut Sink) {
        self.rows().collect::<Vec<_>>().put(out);
    }
    fn take(from: &mut Source<'_>) -> Option<Wants> {
        let mut wants = Wants::default();
        Vec::<Row>::take(from)?.into_iter().for_each(|row| wants.push(row, true));
        Some(wants)
    }
}

/// Encoded by name, because rows can be inserted in the middle of the table.
impl Field for Row {
    fn put(&self, out: &mut Sink) {
        out.raw(self.name().as_bytes());
    }
    fn take(from: &mut Source<'_>) -> Option<Row> {
        Row::named(core::str::from_utf8(from.raw()?).ok()?)
    }
}

/// Rows that this version does not know are skipped.
impl Field for TenantLimits {
    fn put(&self, out: &mut Sink) {
        let set: Vec<(Row, Limit)> = Row::all().filter_map(|r| Some((r, self.rows[r as usize]?))).collect();
        set.put(out);
    }
    fn take(from: &mut Source<'_>) -> Option<TenantLimits> {
        let mut limits = TenantLimits::default();
        for _ in 0..from.number()? {
            let (name, limit) = (from.raw()?, Limit::take(from)?);
            if let Some(row) = core::str::from_utf8(name).ok().and_then(Row::named) {
                limits.rows[row as usize] = Some(limit);
            }
        }
        Some(limits)
    }
}

impl Field for Template {
    fn put(&self, out: &mut Sink) {
        out.raw(self.to_string().as_bytes());
    }
    fn take(from: &mut Source<'_>) -> Option<Template> {
        Template::parse(core::str::from_utf8(from.raw()?).ok()?).ok()
    }
}

impl Field for Network {
    fn put(&self, out: &mut Sink) {
        out.raw(self.to_string().as_bytes());
    }
    fn take(from: &mut Source<'_>) -> Option<Network> {
        Network::parse(core::str::from_utf8(from.raw()?).ok()?).ok()
    }
}

impl Field for QosSet {
    fn put(&self, out: &mut Sink) {
        let levels = [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce];
        levels.into_iter().filter(|qos| self.has(*qos)).collect::<Vec<_>>().put(out);
    }
    fn take(from: &mut Source<'_>) -> Option<QosSet> {
        Vec::take(from).map(|levels| QosSet::of(&levels))
    }
}

impl Field for RuleList {
    fn put(&self, out: &mut Sink) {
        self.rules().len().put(out);
        self.rules().iter().for_each(|rule| rule.put(out));
    }
    fn take(from: &mut Source<'_>) -> Option<RuleList> {
        Vec::take(from).map(RuleList::new)
    }
}

impl Field for Acl {
    fn put(&self, out: &mut Sink) {
        self.is_open().put(out);
        self.rules().len().put(out);
        self.rules().iter().for_each(|rule| rule.put(out));
    }
    fn take(from: &mut Source<'_>) -> Option<Acl> {
        let (open, rules) = Field::take(from)?;
        Some(if open { Acl::allow_all() } else { Acl::new(rules) })
    }
}

impl Field for Key {
    fn put(&self, out: &mut Sink) {
        out.raw(self.as_bytes());
    }
    fn take(from: &mut Source<'_>) -> Option<Key> {
        Key::from_bytes(Bytes::copy_from_slice(from.raw()?))
    }
}

/// Encodes a stored value. Admin records hold password and token hashes and no shard reads them, so they are
/// blanked. A session record's will payload is blanked unless all payloads are recorded.
pub(super) fn put_value(key: &Key, value: &Bytes, out: &mut Sink) {
    match key.space() {
        Some(Space::Admin) | None => out.secret(value),
        Some(Space::Session) if !out.payloads.has(None) => match SessionRecord::decode(value) {
            Some(mut record) => {
                if let Some(will) = &mut record.will {
                    will.payload.fill(crate::field::BLANK);
                }
                out.u8(1);
                out.raw(&record.encode());
            }
            // A malformed record is blanked, which is just as unreadable in the replay.
            None => out.secret(value),
        },
        Some(_) => {
            out.u8(1);
            out.raw(value);
        }
    }
}

impl Field for CommittedRecord {
    fn put(&self, out: &mut Sink) {
        let CommittedRecord { seq, key, value } = self;
        seq.put(out);
        key.put(out);
        out.u8(u8::from(value.is_some()));
        if let Some(value) = value {
            put_value(key, value, out);
        }
    }
    fn take(from: &mut Source<'_>) -> Option<CommittedRecord> {
        let (seq, key) = Field::take(from)?;
        let value = if from.u8()? != 0 { Some(Bytes::from(from.payload()?)) } else { None };
        Some(CommittedRecord { seq, key, value })
    }
}

impl Field for Restored {
    fn put(&self, out: &mut Sink) {
        match self {
            Restored::Key { key, value, revision } => {
                out.u8(0);
                key.put(out);
                put_value(key, value, out);
                revision.put(out);
            }
            Restored::Retained { partition, seq, message } => {
                out.u8(1);
                partition.put(out);
                seq.put(out);
                message.put(out);
            }
            Restored::End { head } => {
                out.u8(2);
                head.put(out);
            }
        }
    }
    fn take(from: &mut Source<'_>) -> Option<Restored> {
        Some(match from.u8()? {
            0 => {
                let (key, value) = (Field::take(from)?, Bytes::from(from.payload()?));
                Restored::Key { key, value, revision: Field::take(from)? }
            }
            1 => {
                let (partition, seq) = Field::take(from)?;
                Restored::Retained { partition, seq, message: Field::take(from)? }
            }
            2 => Restored::End { head: Field::take(from)? },
            _ => return None,
        })
    }
}

impl Field for ReadResult {
    fn put(&self, out: &mut Sink) {
        match self {
            ReadResult::Page(page) => {
                out.u8(0);
                page.put(out);
            }
            ReadResult::Bound(measured) => {
                out.u8(1);
                measured.put(out);
            }
            ReadResult::Client { records } => {
                out.u8(2);
                records.len().put(out);
                for (key, value, revision) in records {
                    key.put(out);
                    put_value(key, value, out);
                    revision.put(out);
                }
            }
            ReadResult::Barrier { at } => {
                out.u8(3);
                at.put(out);
            }
            ReadResult::Seek(found) => {
                out.u8(5);
                found.put(out);
            }
            ReadResult::Session { at, stored } => {
                out.u8(6);
                at.put(out);
                stored.put(out);
            }
            ReadResult::Owned { sessions, next } => {
                out.u8(7);
                sessions.put(out);
                next.put(out);
            }
            ReadResult::Retained { entries, next } => {
                out.u8(8);
                entries.put(out);
                next.put(out);
            }
            ReadResult::LowWater => out.u8(9),
            ReadResult::Failed(why) => {
                out.u8(4);
                why.put(out);
            }
        }
    }
    fn take(from: &mut Source<'_>) -> Option<ReadResult> {
        Some(match from.u8()? {
            0 => ReadResult::Page(Field::take(from)?),
            1 => ReadResult::Bound(Field::take(from)?),
            2 => {
                let mut records = Vec::new();
                for _ in 0..from.number()? {
                    let (key, value) = (Field::take(from)?, Bytes::from(from.payload()?));
                    records.push((key, value, Field::take(from)?));
                }
                ReadResult::Client { records }
            }
            3 => ReadResult::Barrier { at: Field::take(from)? },
            4 => ReadResult::Failed(Field::take(from)?),
            5 => ReadResult::Seek(Field::take(from)?),
            6 => ReadResult::Session { at: Field::take(from)?, stored: Field::take(from)? },
            7 => ReadResult::Owned { sessions: Field::take(from)?, next: Field::take(from)? },
            8 => ReadResult::Retained { entries: Field::take(from)?, next: Field::take(from)? },
            9 => ReadResult::LowWater,
            _ => return None,
        })
    }
}
