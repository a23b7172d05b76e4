//! Two edges with eight lanes each run the real NATS store against the faulty model, on one thread and a paused clock.

use super::oracle::{History, Request};
use super::protocol::serve;
use super::server::Server;
use crate::contract::{ACME, TENANTS, log_read, message, put};
use mast::nats::shared::lock;
use mast::nats::{NatsClient, NatsOptions, open_on_current_runtime};
use mast::store::{Event, Sink};
use mast_core::ids::ShardIx;
use mast_core::store::port::{Append, Durability, Expect, LogRead, Read, Write};
use mast_core::store::position::Partition;
use mast_core::tenant::registry::Registry;
use mast_core::time::Wall;
use mast_core::topic::Shapes;
use mast_sim::draw::Draw;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

const SHARDS: u16 = 8;
const ROUNDS: u64 = 12;
const TOPICS: [&str; 4] = ["a", "a/1", "a/2", "b/1"];
const FILTERS: [&str; 5] = ["#", "a/#", "a/2", "+/1", "none"];

struct Recorder(ShardIx, Arc<Mutex<History>>);

impl Sink for Recorder {
    fn deliver(&mut self, events: Vec<Event>) {
        events.into_iter().for_each(|event| lock(&self.1).event(self.0, event));
    }
}

struct Edge {
    store: NatsClient,
    history: Arc<Mutex<History>>,
}

impl Edge {
    async fn open(url: &str, name: &str, ring_bytes: usize) -> Edge {
        let history = Arc::default();
        let options = NatsOptions {
            patience: Duration::from_millis(100),
            ring_bytes,
            ..NatsOptions::new(&[url], name, Arc::new(|| Wall(1)))
        };
        let sinks = (0..SHARDS)
            .map(|shard| Box::new(Recorder(ShardIx(shard), Arc::clone(&history))) as Box<dyn Sink>)
            .collect();
        Edge {
            store: open_on_current_runtime(options, Registry::new(&TENANTS).expect("valid names"), sinks)
                .await
                .expect("the store opens"),
            history,
        }
    }

    /// Commits one or two messages. Some commits compete to create the round's key.
    fn commit(&self, shard: ShardIx, round: u64, draw: &mut Draw) {
        let append = |draw: &mut Draw| {
            let message = message(ACME, draw.pick::<&str>(&TOPICS), &draw.bits().to_be_bytes());
            Write::Append(Append {
                message,
                partition: Partition(0),
                log: true,
                retain: draw.chance(15),
                spill: None,
            })
        };
        let mut writes: Vec<Write> = (0..=draw.below(2)).map(|_| append(draw)).collect();
        if draw.chance(25) {
            writes.push(put(&format!("round{round}"), "taken", Expect::Absent));
        }
        let op = lock(&self.history).request(Request::Commit(shard, writes.clone()));
        self.store.commit(shard, op, writes, Durability::Synced).expect("the queue has room");
    }

    /// Changes the edge's interest and replays the new filter, as a session does that moves here.
    fn resume(&self, head: u64, draw: &mut Draw) {
        let filter = *draw.pick(&FILTERS);
        self.store.set_interest(ShardIx(0), ACME, Shapes::from_iter([filter]));
        let read =
            LogRead { max_entries: u32::MAX, max_bytes: u32::MAX, ..log_read(&[filter], draw.below(head)) };
        let op = lock(&self.history).request(Request::Resume { filter, after: read.after.0 });
        self.store.read(ShardIx(0), op, Read::Log(read)).expect("the store runs");
    }
}

async fn scenario(seed: u64, colliding_batch_ids: bool) -> Result<(), String> {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let url = format!("nats://{}", listener.local_addr().expect("bound"));
    let (server, mut draw) = (Arc::new(Mutex::new(Server::new(seed))), Draw::new(seed, 1));
    tokio::spawn(serve(listener, Arc::clone(&server)));
    let edges = [Edge::open(&url, "a", 1 << 20).await, Edge::open(&url, "b", 2 << 10).await];
    lock(&server).faulty = true;
    lock(&server).colliding_batch_ids = colliding_batch_ids;
    for round in 0..ROUNDS {
        for edge in &edges {
            for shard in (0..SHARDS).map(ShardIx) {
                if draw.chance(50) {
                    edge.commit(shard, round, &mut draw);
                }
            }
            if draw.chance(30) {
                edge.resume(lock(&server).jetstream.stream.head(), &mut draw);
            }
            if draw.chance(10) {
                let store = edge.store.clone();
                tokio::spawn(async move { store.fence_lanes(&BTreeSet::new()).await });
            }
        }
        tokio::time::sleep(Duration::from_millis(draw.below(100))).await;
    }
    lock(&server).faulty = false;
    if seed.is_multiple_of(10) {
        // Sessions move here as soon as an outage ends, while the feed still waits to retry.
        lock(&server).set_down(true);
        tokio::time::sleep(Duration::from_secs(4)).await;
        lock(&server).set_down(false);
        edges[0].resume(1, &mut draw);
    }
    while !edges.iter().all(|edge| lock(&edge.history).is_complete()) {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    for edge in &edges {
        edge.store.barrier().await;
        if let Some(reason) = edge.store.health().reason.filter(|reason| reason.starts_with("feed")) {
            return Err(format!("a working feed is reported as failed: {reason}"));
        }
    }
    let stream = &lock(&server).jetstream.stream;
    edges.iter().try_for_each(|edge| lock(&edge.history).check(stream))
}

/// Runs one seed. `colliding_batch_ids` injects a bug.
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
