//! The encoding of a shard's state between two inputs, other than the input types ([`super::types`]). Types
//! with private fields define their encoding next to their definition. Only the build that wrote a snapshot
//! reads it, so changes here need no new format.

use crate::authz::{Access, Denied, Layer, Verdict};
use crate::clients::{Clients, Followup};
use crate::codec::{AckKind, SubOptions};
use crate::conn::acks::{AckState, PendingAck};
use crate::conn::handshake::Admission;
use crate::conn::quota::RetainDecision;
use crate::field::{Field, Sink, Source, fields, newtypes, put_skipped, take_default, variants};
use crate::group::{Finished, Member, Outstanding, Waiting};
use crate::pending::ops::{AdminCommit, Connecting, InboundId, Op};
use crate::pending::timer::Timer;
use crate::quota::retained::Retaining;
use crate::quota::{PendingRequest, Quota};
use crate::recording::steps::{put_admission, take_admission};
use crate::redaction::parser::Stream;
use crate::retained::scan::ScanRequest;
use crate::session::deadlines::Due;
use crate::session::feed::{Queued, Source as Origin};
use crate::session::outgoing::Grant;
use crate::session::record::{SessionRecord, StoredInflight, StoredReplay};
use crate::session::replays::Replay;
use crate::session::will::Will;
use crate::session::window::{Inflight, Stage};
use crate::session::{SubKey, Target};
use crate::shard::cluster::RemoteSession;
use crate::shard::fanout::Work;
use crate::shard::suback::{self, PendingSubAck, RequestKind};
use crate::sys::drops::Role;
use crate::sys::{Counters, Drop, Hits, Refused, Usage};
use crate::tenant_state::{FullSession, Refs, RemoteInterest, Retained};
use crate::time::Now;
use alloc::boxed::Box;
use alloc::vec::Vec;

newtypes!(FullSession, Refs);

fields! {
    Clients {
        now, settings, sessions, conns, dirty, head, counters, drops, followups, rates;
        // Counted before every snapshot.
        sent(put_skipped, take_default), rule_work(put_skipped, take_default),
        // Set by every input.
        system_now(put_skipped, take_default)
    }

    Now { mono, wall }

    SubOptions { qos, no_local, retain_as_published, retain_handling }
    SubKey { idx, generation }

    Queued { message, pos, source, qos, retain, sub_ids }
    Inflight { packet_id, serial, message, pos, source, qos, retain, sub_ids, stage, is_command, sent, is_purged, needs }
    Grant { qos, retain, sub_ids }
    Replay { filter, number, fence, after, queued, scanned }
    Will { qos, was_routed, retain, delay_secs, expiry_secs, topic, props; payload(put_will, take_will) }
    SessionRecord {
        uid, epoch, owner, node, cursor_page, persistent, expiry_secs, away_since, moved, principal, claims, will, flags,
    }
    StoredInflight { packet_id, pos, qos, retain, released, apart, sub_ids, name }
    StoredReplay { filter, number, fence, after }
    Member { at, qos, progress, persistent, window, held, away_since, unreachable_since, since, holds, refused }
    Outstanding { queued, to, unsure }
    Finished { base, unfinished, started }
    Waiting { left, to, reply }
    RemoteSession { owner, uid, revision, offline, seen }
    Connecting { conn, session, owes_event, present, admission, fallback, previous }
    InboundId { session, packet_id, again }
    PendingSubAck { kind, conn, session, packet_id, codes, why, pending, scans, stored, joins }
    suback::FilterWrite { filter, index, serial, new }
    ScanRequest { filter, qos, sub_id, replay, resumed }
    Retained { partition, seq, message, size, expires }
    RemoteInterest { live, durable }
    PendingAck { packet_id, kind, state, number }
    Verdict { allowed, layer, rule }
    Denied { client_id, access, topic, count, first, last, verdict, why }
    Quota {
        limits, hits, connects, publishes, publish_bytes, waiting, armed, accounting, nodes, retaining, retaining_total,
        first_era, packets,
    }

    Retaining { count, size, new, more }
    RetainDecision { topic, size, held, refused }
    Counters {
        publish_in, publish_out, bytes_in, bytes_out, appended, spilled, replayed, connects, disconnects, refused,
        takeovers, takeovers_replaying, moved, scans_parked, violations, store_failures, canary, match_over_budget,
        offline_full, drops, refusals, cuts, filters_refused,
    }
    Usage { connections, persistent_sessions, subscriptions, shared_groups, retained_messages, retained_bytes }
    Hits { enforced, observed }
}

variants! {

    RequestKind { 0 Subscribe, 1 Unsubscribe }
    Due { 0 End, 1 Will, 2 Presence }
    Stage { 0 Reserving, 1 Sent, 2 Releasing, 3 Released, 4 Confirming, 5 Received, 6 Completed }

    AckKind { 0 PubAck, 1 PubRec, 2 PubRel, 3 PubComp }
    AckState {
        0 Waiting, 1 Ready(reason), 2 Refused(why), 3 Denied(verdict), 4 StoreFull, 5 TooLargeToStore, 6 OverMemoryShare,
        7 Disconnect(reason), 8 TooManyDelayed, 9 DelayTooLong
    }
    Access { 0 Publish, 1 Receive, 2 Subscribe }
    Layer { 0 Open, 1 Reserved, 2 Node, 3 Tenant, 4 List, 5 Superuser, 6 NoRule, 7 Credential, 8 Listener, 9 Service }
    Role { 0 Receiver, 1 Publisher, 2 Group }
    Refused { 0 MatchBudget, 1 OfflineFull, 2 RetainedLimit }
    Drop {
        0 OfflineQos0, 1 SlowConsumerQos0, 2 Expired, 3 TooLargeForClient, 4 OfflineLimit, 5 LogTrimmed, 6 StoreRefused,
        7 NotAuthorized, 8 GroupUnavailable, 9 MatchBudget, 10 StoreDamaged, 11 RateLimited, 12 RetainedLimit,
        13 ConnectionClosed, 14 Purged
    }
    Origin { 0 Log, 1 Live, 2 Retained { replay }, 3 Group { group, delivery } }
    Target { 0 Session(session), 1 Group { idx, generation } }
    Followup {
        0 Read(session), 1 Store(session), 2 Moved(session), 3 Spill { session, message },
        4 Settled { group, delivery, session, done }, 5 Scan(session), 6 Tokens(tenant), 7 Receipt(receipt),
        8 CommandDropped { session, command, reason }, 9 Completions(session), 10 DeleteKeys(keys)
    }
    Work {
        0 Committed { batch, next }, 1 Offer { message }, 2 Job { message, pos, passed, targets, next }, 3 Resume { conn },
        4 Admin { token, request }, 5 Notices(notices), 6 Join(join)
    }
    AdminCommit { 0 Once, 1 Tenant(tenant), 2 Purge(purge) }
    PendingRequest { 0 Connect { conn, admission }, 1 Filters { conn }, 2 Group { from, join }, 3 Retain { conn, tenant, topic, size } }
    Op {
        0 Connect(connecting),
        1 Publish { conn, number, key, live, inbound, retained },
        2 Release { conn, session, packet_id },
        3 Subscription { idx, generation },
        4 Cursor { session, version, flush },
        5 Spill { session },
        6 Page { session },
        7 Bound { session },
        8 Backlog { session },
        9 Reload { session },
        10 Offline { session, cursor },
        11 RewriteFilters { session, filters },
        12 End { fallback, will },
        13 Will { tenant, session, will, live, again },
        14 GroupSpill { idx, generation },
        15 GroupPage { idx, generation },
        16 GroupCursor { idx, generation },
        17 Watermark,
        18 ConnectBarrier { conn, admission },
        19 Fence { conn },
        20 Takeover { client },
        21 Lead { name },
        22 Resign { name },
        23 LeaderCursor { idx, generation, name },
        24 Lease,
        25 Admin { token, purpose },
        26 Auth { conn },
        27 Expire { session, epoch },
        28 Count { session, token, in_memory },
        29 Owned { node },
        30 Verify { client },
        31 Retained { tenant, filter, token },
        32 LowWaterBarrier { request },
        33 Inspect { token, purpose },
        34 Event { message },
        35 Payloads(page),
        36 CatchUp { conn },
        37 GroupRead { id, purpose },
        38 Presence { session, is_online, has_record },
        39 RetainedProbe { ack, index },
        40 CursorPage { members },
        41 Authorize { conn, revision },
        42 AuthorizeWill { conn, admission },
        43 ReplayGap { ack, note },
        44 Discarded,
        45 LowWaterReport,
        46 Preview { conn, session, from, max_bytes },
        47 Receipt(receipt),
        60 DelayedPublish { conn, number, key, inbound, append },
        61 MoveHolder { holder, will, append },
        62 DelayedRead { tenant },
        63 DelayedCommit { tenant },
        49 EndWithoutMessages { fallback },
        50 WillCheck { session, will, message }
    }
    Timer {
        0 Idle(conn), 3 OpTimeouts, 4 Flush, 5 Floor, 6 Sys, 7 Retry(session), 40 Delayed(tenant),
        8 EmptyGroup(group), 9 UsageReport, 10 LoadedSession(session), 11 Joins, 12 RewriteFilters(session), 13 Backlog(session),
        14 OfflineMember { group, member }, 15 Rates(tenant), 16 RetryFailed, 17 Lease, 18 Inherit, 19 Resign, 20 Retransmit, 21 Move,
        22 Claims, 23 GroupCheck, 24 Claim { session, repeats }, 25 EndedReplays, 26 Refused(conn), 27 Discards,
        28 GroupReservation(group), 29 Receipts, 30 Survey, 31 Expiry, 32 BacklogReview, 33 Predecessor(conn),
        34 RepeatWill(session)
    }
}

fn put_will(will: &Will, out: &mut Sink) {
    out.payload(None, &will.payload);
}

fn take_will(from: &mut Source<'_>) -> Option<Box<[u8]>> {
    from.payload().map(Vec::into_boxed_slice)
}

impl Field for Admission {
    fn put(&self, out: &mut Sink) {
        let payloads = out.payloads.has(Some(self.identity.tenant));
        put_admission(self, Some(&mut Stream::new(self.version, payloads)), out);
    }
    fn take(from: &mut Source<'_>) -> Option<Admission> {
        take_admission(from, &mut Vec::new())
    }
}
