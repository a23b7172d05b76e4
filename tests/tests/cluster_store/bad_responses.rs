//! The partitioned store when the server stores a different batch than the one sent, or keeps rejecting requests.

use async_nats::HeaderMap;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use mast_core::ids::{OpId, ShardIx};
use mast_core::store::port::{CommitResult, Durability, Expect, Refusal, Write};
use mast_core::time::Wall;
use mast_nats::{NatsClient, NatsError, NatsOptions, Transport, open_in_memory};
use mast_sim::jetstream::{ClientId, Message, Model};
use mast_tests::contract::{ACME, StoreEvent, TENANTS, logged, message, put};
use mast_tests::store::shared::log_settings;
use mast_tests::store::{EventCollector, registry};
use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// In simulated time.
const WAIT: Duration = Duration::from_secs(10);

/// JetStream responds that it is temporarily unavailable.
struct Outage {
    /// A part of the subjects that it affects.
    subject: &'static str,
    until: Instant,
}

/// A connection to the model that injects faults.
struct FaultyConnection {
    inner: Arc<dyn Transport>,
    model: Model,
    /// Sends the injected responses.
    responder: ClientId,
    /// Only the final marker of each message batch is stored, as a batch of one.
    shorten_batches: AtomicBool,
    /// Direct gets from the state bucket fail with status 408 (bad request).
    reject_reads: AtomicBool,
    outage: Option<Outage>,
}

impl std::fmt::Debug for FaultyConnection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.inner.fmt(f)
    }
}

impl Transport for FaultyConnection {
    fn publish(
        &self,
        subject: String,
        reply: Option<String>,
        mut headers: HeaderMap,
        body: Bytes,
    ) -> BoxFuture<'_, ()> {
        if self.reject_reads.load(Ordering::Relaxed) && subject.ends_with("DIRECT.GET.KV_mast_state") {
            let response =
                Message { subject: reply.expect("a request"), status: Some(408), ..Message::default() };
            self.model.edit().publish(self.responder, response, self.model.now());
            return Box::pin(async {});
        }
        if let Some(outage) = &self.outage
            && subject.contains(outage.subject)
            && Instant::now() < outage.until
        {
            let body = Bytes::from_static(br#"{"error":{"code":503,"err_code":10008}}"#);
            let response = Message { subject: reply.expect("a request"), body, ..Message::default() };
            self.model.edit().publish(self.responder, response, self.model.now());
            return Box::pin(async {});
        }
        if self.shorten_batches.load(Ordering::Relaxed) {
            if subject.contains(".msg.") {
                return Box::pin(async {});
            }
            if subject.ends_with(".node.a.batch") {
                headers.insert("Nats-Batch-Sequence", "1");
            }
        }
        self.inner.publish(subject, reply, headers, body)
    }

    fn new_inbox(&self) -> String {
        self.inner.new_inbox()
    }

    fn max_payload(&self) -> usize {
        self.inner.max_payload()
    }

    fn subscribe(&self, subject: String) -> mast_nats::Subscription {
        self.inner.subscribe(subject)
    }
}

struct Edge {
    store: NatsClient,
    connection: Arc<FaultyConnection>,
    collector: EventCollector,
}

impl Edge {
    async fn open(outage: Option<Outage>) -> Result<Edge, NatsError> {
        let model = Model::spawn(0);
        let link = model.edit().add_link();
        let (inner, responder) = (model.connect(link), model.edit().connect(link));
        let (shorten_batches, reject_reads) = Default::default();
        let connection =
            Arc::new(FaultyConnection { inner, model, responder, shorten_batches, reject_reads, outage });
        let options = NatsOptions { replicas: 1, ..NatsOptions::new(&[], "a", Arc::new(|| Wall(1))) };
        let (transport, collector): (Arc<dyn Transport>, _) = (connection.clone(), EventCollector::default());
        let opened = open_in_memory(
            [transport.clone(), transport],
            options,
            log_settings(),
            |_| Ok(registry()),
            collector.sinks(),
        );
        Ok(Edge { store: opened.await?.0, connection, collector })
    }

    /// Returns the result, or `None` if there is none within [`WAIT`].
    async fn commit(&self, write: Write) -> Option<CommitResult> {
        let op = OpId { idx: 0, generation: 0 };
        self.store.commit(ShardIx(0), op, vec![write], Durability::Synced).expect("the queue has room");
        self.result().await
    }

    async fn result(&self) -> Option<CommitResult> {
        sleep(WAIT).await;
        self.collector.take(ShardIx(0)).into_iter().find_map(|event| match event {
            StoreEvent::Commit(_, result) => Some(result),
            StoreEvent::Read(..) | StoreEvent::Committed(_) | StoreEvent::Notices(_) => None,
        })
    }
}

fn on_simulated_time(test: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    runtime.expect("a runtime").block_on(test);
}

fn simulate(test: impl AsyncFnOnce(Edge)) {
    on_simulated_time(async { test(Edge::open(None).await.expect("the store opens")).await });
}

/// A starting edge tries again after this error, and exits after any other.
#[test]
fn a_long_outage_during_the_setup_is_reported_as_unavailable_jetstream() {
    on_simulated_time(async {
        let outage = Outage { subject: "STREAM.INFO", until: Instant::now() + 100 * WAIT };
        let error = Edge::open(Some(outage)).await.err();
        assert_matches!(error, Some(NatsError::NoJetStream(_)));
    });
}

#[test]
fn markers_that_stay_refused_are_reported_with_the_cause() {
    on_simulated_time(async {
        let outage = Outage { subject: ".lane.", until: Instant::now() + 100 * WAIT };
        let error = Edge::open(Some(outage)).await.err();
        assert_matches!(&error, Some(NatsError::NoJetStream(cause)) if cause.contains("10008"));
    });
}

#[test]
fn the_store_opens_after_its_markers_were_temporarily_refused() {
    on_simulated_time(async {
        let outage = Outage { subject: ".lane.", until: Instant::now() + 2 * WAIT };
        Edge::open(Some(outage)).await.expect("the store opens");
    });
}

#[test]
fn a_message_is_not_acknowledged_if_the_server_stored_a_shorter_batch() {
    simulate(async |edge| {
        edge.connection.shorten_batches.store(true, Ordering::Relaxed);
        assert_eq!(edge.commit(logged(message(ACME, "t", b"lost"))).await, Some(CommitResult::Unknown));
        edge.connection.shorten_batches.store(false, Ordering::Relaxed);
        let next = edge.commit(logged(message(ACME, "t", b"stored"))).await;
        assert_matches!(next, Some(CommitResult::Done { .. }));
    });
}

#[test]
fn health_reports_an_unwritable_store_while_nats_rejects_the_key_reads_of_a_commit() {
    simulate(async |edge| {
        edge.commit(put("s", "1", Expect::Any)).await.expect("the commit completes");
        edge.connection.reject_reads.store(true, Ordering::Relaxed);
        // The store has to read the key to explain the conflict.
        assert_eq!(edge.commit(put("s", "2", Expect::Absent)).await, None);
        let health = edge.store.health();
        assert!(!health.writable && health.reason.is_some_and(|reason| reason.contains("cannot read keys")));
        edge.connection.reject_reads.store(false, Ordering::Relaxed);
        assert_matches!(edge.result().await, Some(CommitResult::Refused(Refusal::Conflict { .. })));
        assert!(edge.store.health().writable);
    });
}

#[test]
fn listing_a_tenants_keys_fails_if_the_server_rejects_the_read() {
    simulate(async |edge| {
        edge.connection.reject_reads.store(true, Ordering::Relaxed);
        assert_eq!(timeout(WAIT, edge.store.keys_of(TENANTS[0])).await, Ok(Err(Refusal::Unavailable)));
    });
}
