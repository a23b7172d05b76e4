//! Two edges run the real cluster store against the JetStream model with faults, on one thread and a paused clock.
//! While they commit and read, the log is trimmed and gets more partitions, and each edge forwards the other's outbox.
//!
//! A *feed* consumes a stream and *announces* its writes, that is, delivers them to the node's shards in order.

use super::oracle::{History, REQUEST_TIMEOUT, Request};
use super::protocol::BatchIds;
use crate::contract::page_read;
use crate::contract::{ACME, TENANTS, log_read, message, put};
use mast_base::sync::lock;
use mast_core::ids::OpId;
use mast_core::ids::ShardIx;
use mast_core::store::port::{Append, Durability, Expect, Write};
use mast_core::store::position::Partition;
use mast_core::store::position::{Position, Seq};
use mast_core::store::read::{LogEntry, LogPage, LogRead, Read, ReadResult};
use mast_core::tenant::registry::Registry;
use mast_core::time::Wall;
use mast_core::topic::Shapes;
use mast_nats::LogSettings;
use mast_nats::{NatsClient, NatsOptions, open_on_current_runtime};
use mast_sim::draw::Draw;
use mast_sim::jetstream::{Faults, Model};
use mast_store::{Event, Sink};
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

const SHARDS: u16 = 8;
const ROUNDS: u64 = 12;
/// How long an idle edge may stay unwritable after the faults have ended.
const RECOVERY_SECS: u64 = 10;
const TOPICS: [&str; 4] = ["a", "a/1", "a/2", "b/1"];
const FILTERS: [&str; 5] = ["#", "a/#", "a/2", "+/1", "none"];

/// A shard's sink, which adds its events to the edge's history.
struct Recorder(ShardIx, Arc<Mutex<History>>);

impl Sink for Recorder {
    fn deliver(&mut self, events: Vec<Event>) {
        events.into_iter().for_each(|event| lock(&self.1).event(self.0, event));
    }
}

#[derive(Clone)]
struct Edge {
    store: NatsClient,
    history: Arc<Mutex<History>>,
}

impl Edge {
    async fn open(
        url: &str,
        name: &str,
        ring_bytes: usize,
        is_external: bool,
        trim_interval: Duration,
    ) -> Edge {
        let history = Arc::default();
        let options = NatsOptions {
            patience: REQUEST_TIMEOUT,
            ring_bytes,
            replicas: if is_external { 3 } else { 1 },
            external: is_external.then(Default::default),
            ..NatsOptions::new(&[url], name, Arc::new(|| Wall(1)))
        };
        let telemetry = [(String::new(), vec![if name == "a" { "a/+" } else { "+/1" }.to_owned()])].into();
        let log =
            LogSettings { partitions: 2, shards: 1, trim_interval, telemetry, ..LogSettings::default() };
        let sinks = (0..SHARDS)
            .map(|shard| Box::new(Recorder(ShardIx(shard), Arc::clone(&history))) as Box<dyn Sink>)
            .collect();
        Edge {
            store: open_on_current_runtime(
                options,
                log,
                Registry::new(&TENANTS).expect("valid names"),
                sinks,
            )
            .await
            .expect("the store opens"),
            history,
        }
    }

    /// Commits a message, a key or both. Some commits compete to create the round's key.
    fn commit(&self, shard: ShardIx, round: u64, draw: &mut Draw) {
        let (id, retain) = (draw.bits().to_string(), draw.chance(15));
        let mut message = message(ACME, draw.pick::<&str>(&TOPICS), id.as_bytes());
        Arc::make_mut(&mut message).retain = retain;
        let kind = draw.below(7);
        Arc::make_mut(&mut message).publisher.0 = if kind == 0 { draw.bits() } else { shard.0.into() };
        let append =
            Write::Append(Append { message, partition: Partition(0), log: true, retain, spill: None });
        let writes = match kind {
            0 => vec![append, put(&format!("round{round}"), &id, Expect::Absent)],
            1 => vec![append, put(&id, &id, Expect::Absent)],
            2 => vec![put(&id, &id, Expect::Any)],
            3 | 4 => {
                vec![append, Write::Check { key: crate::contract::key("checked"), expect: Expect::Absent }]
            }
            _ => vec![append],
        };
        let op = lock(&self.history).request(Request::Commit(shard, writes.clone()));
        self.store.commit(shard, op, writes, Durability::Synced).expect("the queue has room");
    }

    fn request(&self, request: Request, read: impl Into<Read>) -> OpId {
        let op = lock(&self.history).request(request);
        self.store.read(ShardIx(0), op, read.into()).expect("the store runs");
        op
    }

    async fn read(&self, read: impl Into<Read>) -> Option<ReadResult> {
        let op = self.request(Request::Other, read);
        loop {
            tokio::time::sleep(Duration::from_millis(2)).await;
            match lock(&self.history).result(op) {
                Some(ReadResult::Failed(_)) => return None,
                Some(result) => return Some(result),
                None => {}
            }
        }
    }

    /// Reports a reader that needs everything, so that trimming must keep all messages.
    async fn report_low_water(self) {
        loop {
            tokio::time::sleep(Duration::from_millis(10)).await;
            let request = lock(&self.history).low_water.take();
            if let Some(request) = request {
                self.request(
                    Request::Other,
                    Read::LowWater { request, floors: vec![((ACME, "".into()), Position::start())] },
                );
            }
        }
    }

    /// The whole log, read in small pages, and the retained messages.
    async fn contents(&self) -> Option<(Vec<LogEntry>, Vec<LogEntry>)> {
        self.read(Read::Barrier).await;
        let (mut log, mut from, end) = (Vec::new(), Position::start(), lock(&self.history).position.clone());
        while !from.covers_all(&end) {
            let ReadResult::Page(LogPage { entries, upto, .. }) =
                self.read(page_read(LogRead { max_entries: 7, after: from, ..log_read(&["#"], 0) })).await?
            else {
                return None;
            };
            log.extend(entries);
            from = upto;
        }
        log.sort_by_key(|entry| entry.seq);
        let mut retained = Vec::new();
        let mut after = None;
        // A page ends early at a message that a damaged follower lacks.
        loop {
            let query = Read::Retained { tenant: ACME, filter: "#".into(), after };
            let ReadResult::Retained { entries, next } = self.read(query).await? else { return None };
            retained.extend(entries);
            if next.is_none() {
                return Some((log, retained));
            }
            after = next.map(|next| next.place);
        }
    }

    /// Changes the edge's interest and replays the new filter, as happens when a session moves to this edge.
    fn resume(&self, draw: &mut Draw) {
        let filter = *draw.pick(&FILTERS);
        self.store.set_interest(ShardIx(0), ACME, Shapes::from_iter([filter]));
        let read = LogRead { max_entries: u32::MAX, max_bytes: u32::MAX, ..log_read(&[filter], 0) };
        let from: Position = lock(&self.history)
            .position
            .iter()
            .map(|(partition, seq)| {
                Seq::packed(partition, draw.below(seq.in_stream().min(99) + 1), draw.below(3) as usize)
            })
            .collect();
        self.request(
            Request::Resume { filter, from: from.clone() },
            page_read(LogRead { after: from, ..read }),
        );
    }
}

/// Gives every stream a new leader after an election of `election_us`.
fn change_leaders(model: &Model, election_us: u64, lose_consumers: bool) {
    let mut server = model.edit();
    for stream in Vec::from_iter(server.streams().keys().cloned()) {
        server.change_leader(&stream, model.now() + election_us, lose_consumers);
    }
}

/// Loses and delays messages, lets replicas lag and changes the leaders, until the task is aborted.
async fn inject_faults(model: Model, mut draw: Draw, lasting: Faults) {
    loop {
        // Now and then a request takes longer than the edges' timeout.
        let processing_us = if draw.chance(2) { 250_000 } else { 1000 };
        model.edit().faults = Faults { processing_us, replica_lag_us: 30_000, lose_one_in: 70, ..lasting };
        if draw.below(500) == 0 {
            change_leaders(&model, draw.below(50_000), draw.chance(25));
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

async fn scenario(seed: u64, colliding_batch_ids: bool) -> Result<(), String> {
    let (model, mut draw) = (Model::spawn(seed), Draw::new(seed, 1));
    let batch_ids = if colliding_batch_ids { BatchIds::Colliding } else { BatchIds::Unchanged };
    let url = super::listen(model.clone(), batch_ids).await;
    // Nobody rebuilds a damaged follower of an external NATS.
    let is_external = seed % 4 == 3;
    let lasting =
        Faults { follower_lacks_every: if is_external { 2 + seed % 7 } else { 0 }, ..Faults::default() };
    let trim_interval = Duration::from_millis(200);
    let edges = [
        Edge::open(&url, "a", 1 << 20, is_external, trim_interval).await,
        Edge::open(&url, "b", 2 << 10, is_external, trim_interval).await,
    ];
    for edge in &edges {
        tokio::spawn(edge.clone().report_low_water());
    }
    let faults = tokio::spawn(inject_faults(model.clone(), Draw::new(seed, 2), lasting));
    for round in 0..ROUNDS {
        for edge in &edges {
            for shard in (0..SHARDS).map(ShardIx) {
                if draw.chance(50) {
                    edge.commit(shard, round, &mut draw);
                }
            }
            if draw.chance(30) {
                edge.resume(&mut draw);
            }
            if draw.chance(40) {
                edge.request(
                    Request::Other,
                    Read::Session {
                        tenant: ACME,
                        client: (*draw.pick(&[&*format!("round{round}"), "checked"])).into(),
                    },
                );
            }
            if draw.chance(5) {
                let store = edge.store.clone();
                tokio::spawn(async move { while !store.set_partitions(4).await {} });
            }
            if draw.chance(10) {
                let store = edge.store.clone();
                tokio::spawn(async move { store.fence_lanes(&BTreeSet::new()).await });
            }
        }
        tokio::time::sleep(Duration::from_millis(draw.below(500))).await;
    }
    faults.abort();
    model.edit().faults = lasting;
    if seed.is_multiple_of(10) {
        // Sessions move here as soon as an outage ends, while the feed still waits to retry.
        model.edit().faults.down = true;
        change_leaders(&model, 0, true);
        tokio::time::sleep(Duration::from_secs(4)).await;
        model.edit().faults.down = false;
        edges[0].resume(&mut draw);
    }
    while !edges.iter().all(|edge| lock(&edge.history).is_complete()) {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    for edge in &edges {
        let (log, retained) = edge.contents().await.ok_or("the final read failed")?;
        lock(&edge.history).check(&model.read().streams()["KV_mast_state"], &log, &retained)?;
        if let Some(reason) = edge.store.health().reason.filter(|reason| reason.starts_with("feed")) {
            return Err(format!("a working feed is reported as failed: {reason}"));
        }
    }
    // No commit follows, so an edge must become writable by itself.
    for _ in 0..RECOVERY_SECS {
        if edges.iter().all(|edge| edge.store.health().writable) {
            return Ok(());
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    Err(format!("an idle edge stays unwritable: {:?}", edges.map(|edge| edge.store.health().reason)))
}

/// One of two edges commits a few messages. Returns the subjects in the log after the last batch, 12 s later and 24 s later.
/// It needs a paused clock.
pub async fn subjects_after_the_last_batch() -> [Vec<String>; 2] {
    let (model, mut draw) = (Model::spawn(0), Draw::new(0, 1));
    let url = super::listen(model.clone(), BatchIds::Unchanged).await;
    let trim_interval = Duration::from_secs(3600);
    let writer = Edge::open(&url, "a", 1 << 20, false, trim_interval).await;
    let _reader = Edge::open(&url, "b", 1 << 20, false, trim_interval).await;
    (0..SHARDS).for_each(|shard| writer.commit(ShardIx(shard), 0, &mut draw));
    let mut samples = [Vec::new(), Vec::new()];
    for sample in &mut samples {
        tokio::time::sleep(Duration::from_secs(12)).await;
        let server = model.read();
        for (_, partition) in server.streams().iter().filter(|(name, _)| name.starts_with("MAST_LOG_")) {
            let subjects = Vec::from_iter(partition.messages(1).map(|(_, stored)| stored.subject.clone()));
            if let Some(last) = subjects.iter().rposition(|subject| subject.ends_with(".batch")) {
                sample.extend_from_slice(&subjects[last + 1..]);
            }
        }
    }
    samples
}

/// Runs one seed. `colliding_batch_ids` injects a bug: the commit queues of an edge use the same batch IDs.
///
/// # Errors
/// The guarantee that was violated.
pub fn run(seed: u64, colliding_batch_ids: bool) -> Result<(), String> {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    #[cfg(tokio_unstable)]
    builder.rng_seed(tokio::runtime::RngSeed::from_bytes(&seed.to_le_bytes()));
    let runtime = builder.enable_all().start_paused(true).build().expect("a runtime");
    runtime
        .block_on(async {
            tokio::time::timeout(Duration::from_secs(120), scenario(seed, colliding_batch_ids)).await
        })
        .map_err(|_| "the store did not recover")?
}
