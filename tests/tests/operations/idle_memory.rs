//! A coarse bound on the memory of an idle connection. `mqload conn` measures the exact figure.

use mast_tests::Broker;

const BATCHES: usize = 9;
const CLIENTS_PER_BATCH: u64 = 50;

/// Resident memory without the program's code.
fn anonymous_bytes(broker: &Broker) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", broker.id())).expect("the broker runs");
    let mut words = status.split_whitespace().skip_while(|word| *word != "RssAnon:");
    let kibibytes: u64 = words.nth(1).expect("RssAnon").parse().expect("a number");
    kibibytes * 1024
}

#[test]
fn an_idle_connection_takes_less_than_four_kibibytes() {
    let broker = Broker::with("[node]\nshards = 1\n");
    let mut clients = Vec::new();
    let mut costs = Vec::new();
    for batch in 0..BATCHES {
        let before = anonymous_bytes(&broker);
        clients.extend((0..CLIENTS_PER_BATCH).map(|n| broker.client(&format!("idle-{batch}-{n}"))));
        costs.push(anonymous_bytes(&broker).saturating_sub(before) / CLIENTS_PER_BATCH);
    }
    // Many batches also pay for a table that doubles, or for a periodic task.
    costs.sort_unstable();
    assert!(costs[BATCHES / 3] < 4096, "bytes per connection: {costs:?}");
    for client in &mut clients {
        client.ping();
    }
}
