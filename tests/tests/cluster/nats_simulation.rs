//! The NATS store against the JetStream model. `MAST_NATS_SEEDS=500..1500` selects other seeds.

use mast_tests::jetstream::simulation::run;

#[test]
fn commits_the_feed_and_replays_survive_faults() {
    let seeds = std::env::var("MAST_NATS_SEEDS").unwrap_or_else(|_| "0..25".to_owned());
    let (first, end) = seeds.split_once("..").expect("a range");
    let failures: Vec<_> = (first.parse().unwrap()..end.parse().unwrap())
        .filter_map(|seed| Some((seed, run(seed, false).err()?)))
        .collect();
    assert_eq!(failures, []);
}

#[test]
fn colliding_batch_ids_are_found_to_lose_an_acknowledged_write() {
    assert!((0..1000).any(|seed| run(seed, true).is_err_and(|violation| violation.contains("is lost"))));
}
