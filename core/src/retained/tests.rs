//! Scans whose filter is still being loaded from a partitioned store.

use super::scan::{PageRequest, ScanRequest, Scans};
use crate::codec::SubOptions;
use crate::context::Context;
use crate::context::fixture::{TENANT, connect, edge_context, sent};
use crate::effect::Effect;
use crate::ids::{SessionId, SessionUid};
use crate::message::{Message, MessageParts, QoS};
use crate::peer::PeerMsg;
use crate::pending::ops::Op;
use crate::session::Subscription;
use crate::store::port::Refusal;
use crate::store::position::{Partition, Seq};
use crate::store::read::{Continuation, LogEntry, ReadResult};
use alloc::string::String;
use alloc::vec::Vec;

const LOG: Partition = Partition(1);
const CURRENT: Option<Continuation> = Some(Continuation { place: Seq(0), is_current: true });
const UNCHECKED: Option<Continuation> = Some(Continuation { place: Seq(1), is_current: false });
const LAST: Option<Continuation> = None;

/// A home shard with one persistent subscriber of `#`.
struct Rig {
    scans: Scans,
    cx: Context,
    session: SessionId,
    /// The number of messages that [`Rig::page`] has reported.
    seen: usize,
}

impl Rig {
    fn subscribed(qos: QoS) -> Rig {
        let (mut scans, mut cx) = (Scans::default(), edge_context());
        cx.clients.head.raise(LOG, Seq::through(LOG, 100));
        let session = connect(&mut cx, "c");
        let subscription = Subscription::new(SubOptions::new(qos), 0, 1, &cx.clients.head, None, false);
        let state = cx.clients.session(session).unwrap();
        state.subscribe("#".into(), subscription);
        let replay = state.replays_mut().begin("#");
        scans.begin(
            &mut cx,
            session,
            ScanRequest { filter: "#".into(), qos, sub_id: 0, replay, resumed: false },
        );
        let mut rig = Rig { scans, cx, session, seen: 0 };
        rig.run();
        rig
    }

    /// Runs the scans until they wait for the store.
    fn run(&mut self) {
        let Rig { scans, cx, .. } = self;
        loop {
            let mut messages = sent(cx);
            for waiter in scans.cache().take_ready() {
                let super::cache::Waiter::Peer(_, message) = waiter else { panic!("{waiter:?}") };
                messages.push(message);
            }
            if messages.is_empty() && !scans.has_ready() {
                return;
            }
            for message in messages {
                match message {
                    PeerMsg::RetainedRead { tenant, cursor, fence, max, token } => {
                        scans.retained_read(
                            cx,
                            PageRequest { from: cx.me, tenant, cursor, fence, max, token },
                        );
                    }
                    PeerMsg::RetainedPage { token, cursor, entries, done } => {
                        scans.retained_page(&mut cx.clients, token, cursor, entries, done);
                    }
                    other => panic!("{other:?}"),
                }
            }
            scans.step(cx, &mut 1);
        }
    }

    /// Responds to the latest read with `topic=payload` entries. Returns what the subscriber gets as a result.
    fn page(&mut self, entries: &[(u64, &str)], next: Option<Continuation>) -> Vec<String> {
        let reads = core::mem::take(&mut self.cx.effects).into_iter().rev();
        let op = reads
            .filter_map(|effect| if let Effect::Read { op, .. } = effect { Some(op) } else { None })
            .next();
        let Some(Op::Retained { tenant, filter, token }) = self.cx.ops.end(op.unwrap()) else {
            panic!("no read")
        };
        let entries = entries.iter().map(|(seq, text)| entry(*seq, text)).collect();
        self.scans.cache().page_read(
            &mut self.cx,
            (tenant, filter),
            token,
            ReadResult::Retained { entries, next },
        );
        self.run();
        let state = self.cx.clients.session(self.session).unwrap();
        let all = state.window().inflight().iter().filter_map(|entry| entry.message.as_ref());
        let new = Vec::from_iter(all.skip(self.seen).map(|message| {
            alloc::format!("{}={}", message.topic(), String::from_utf8_lossy(message.payload()))
        }));
        self.seen += new.len();
        new
    }

    /// The topic after which the replay would resume; `None` once it has ended.
    fn progress(&mut self) -> Option<String> {
        self.cx.clients.session(self.session)?.replays().iter().next().map(|replay| replay.after.clone())
    }
}

fn entry(stream_seq: u64, text: &str) -> LogEntry {
    let (topic, payload) = text.split_once('=').unwrap();
    let message = Message::new(&MessageParts {
        tenant: TENANT,
        qos: QoS::AtLeastOnce,
        retain: true,
        expires: None,
        publisher: SessionUid(0),
        topic,
        props: &[],
        payload: payload.as_bytes(),
    });
    LogEntry { seq: Seq::packed(LOG, stream_seq, 0), message, spilled: false }
}

#[test]
fn current_pages_are_sent_at_once_and_the_others_after_the_load() {
    let mut rig = Rig::subscribed(QoS::AtLeastOnce);
    assert_eq!(
        rig.page(&[(1, "z=1"), (2, "y=1"), (70, "y=2"), (3, "x=1"), (71, "x=")], CURRENT),
        ["z=1", "y=2"]
    );
    assert_eq!(rig.page(&[(4, "b=1"), (5, "c=1")], UNCHECKED), [""; 0]);
    assert_eq!(rig.page(&[(1, "z=1"), (6, "$other=1"), (7, "d=1"), (101, "live=1")], CURRENT), ["d=1"]);
    assert_eq!(rig.progress().as_deref(), Some(""), "a reconnect must not skip `b`");
    assert_eq!(rig.page(&[(72, "b=2"), (8, "a=1")], LAST), ["a=1", "b=2", "c=1"]);
    assert_eq!((rig.progress(), rig.scans.len()), (None, 0));
}

#[test]
fn a_load_that_starts_again_repeats_nothing() {
    let mut rig = Rig::subscribed(QoS::AtLeastOnce);
    assert_eq!(rig.page(&[(1, "c=1"), (2, "b=1")], CURRENT), ["c=1", "b=1"]);
    rig.scans.cache().clear(&mut rig.cx);
    rig.run();
    assert_eq!(rig.page(&[(3, "d=1"), (2, "b=1")], CURRENT), ["d=1"]);
    assert_eq!(rig.page(&[(1, "c=1"), (4, "a=1")], LAST), ["a=1"]);
}

#[test]
fn a_resumable_qos_2_replay_keeps_to_topic_order() {
    let mut rig = Rig::subscribed(QoS::ExactlyOnce);
    assert_eq!(rig.page(&[(1, "b=1")], CURRENT), [""; 0]);
    assert_eq!(rig.page(&[(2, "a=1")], LAST), ["a=1", "b=1"]);
}

#[test]
fn a_replay_does_not_end_while_an_early_message_is_queued() {
    let mut rig = Rig::subscribed(QoS::AtLeastOnce);
    // A session that is reloading sends nothing.
    rig.cx.clients.session(rig.session).unwrap().set_reloading(true);
    rig.page(&[(1, "b=1")], CURRENT);
    rig.page(&[], LAST);
    assert_eq!((rig.scans.len(), rig.progress().as_deref()), (0, Some("")));
}

#[test]
fn a_load_pauses_while_its_tenant_lacks_memory() {
    let mut rig = Rig::subscribed(QoS::AtLeastOnce);
    let restriction = crate::tenant::memory::Restriction { retained: true, ..Default::default() };
    rig.cx.restrictions.insert(TENANT, restriction);
    assert_eq!(rig.page(&[(1, "a=1")], CURRENT), [""; 0]);
    assert!(rig.cx.tenants[0].retained.is_empty());
    rig.cx.restrictions = Default::default();
    rig.scans.retry(&mut rig.cx);
    assert_eq!(rig.page(&[(1, "a=1")], LAST), ["a=1"]);
}

#[test]
fn a_tenant_reads_a_limited_number_of_filters_at_once_and_all_of_them_in_the_end() {
    for (length, limit) in [(10, 512), (4000, 16)] {
        let (mut cache, mut cx) = (super::cache::RetainedCache::default(), edge_context());
        cx.clients.head.raise(LOG, Seq::through(LOG, 100));
        let filters = Vec::from_iter((0..2000).map(|n| alloc::format!("{n:0length$}")));
        for filter in &filters {
            assert!(cache.require(&mut cx, TENANT, filter).is_some());
        }
        for round in 0..2000 {
            let read = |effect| if let Effect::Read { op, .. } = effect { Some(op) } else { None };
            let reads = Vec::from_iter(core::mem::take(&mut cx.effects).into_iter().filter_map(read));
            assert!(reads.len() <= limit && (round > 0 || reads.len() == limit), "{} reads", reads.len());
            for op in reads {
                let Some(Op::Retained { tenant, filter, token }) = cx.ops.end(op) else { panic!("no read") };
                // The first reads fail.
                let result = match round {
                    0 => ReadResult::Failed(Refusal::Unavailable),
                    _ => ReadResult::Retained { entries: Vec::new(), next: None },
                };
                cache.page_read(&mut cx, (tenant, filter), token, result);
            }
            cache.retry(&mut cx);
        }
        assert!(filters.iter().all(|filter| cache.require(&mut cx, TENANT, filter).is_none()));
    }
}
