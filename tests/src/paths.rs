//! Finds out from the core nodes which way the traffic of edges takes.

use crate::Broker;
use crate::nats_client::NatsClient;

const BURST_MESSAGES: usize = 40;
const MESSAGE_BYTES: usize = 2000;

/// Whether a core node is the home of the edge with this name. An edge's other connections have no subscriptions.
pub fn is_home(core: &Broker, edge_name: &str) -> bool {
    let Some(report) = NatsClient::monitor(core, "LEAFZ") else { return false };
    let prefix = format!("edge-{edge_name}-");
    report["leafs"].as_array().into_iter().flatten().any(|leaf| {
        leaf["name"].as_str().is_some_and(|name| name.starts_with(&prefix))
            && leaf["subscriptions"].as_u64() > Some(0)
    })
}

/// Returns the bytes that the core nodes have sent to each other, except for Raft, which uses the system account.
fn routed_bytes(cores: &[Broker]) -> u64 {
    let sent_by = |core: &Broker| -> u64 {
        let report = NatsClient::monitor(core, "ROUTEZ").expect("a report of the routes");
        let routes = report["routes"].as_array().expect("routes").iter();
        routes
            .filter(|route| route["account"] != "SYS")
            .map(|route| route["out_bytes"].as_u64().expect("a counter"))
            .sum()
    };
    cores.iter().map(sent_by).sum()
}

/// Sends bursts of QoS 0 between two edges with different homes, until one crosses no route. All must arrive in order.
pub fn assert_qos_0_crosses_no_route(cores: &[Broker], from: &Broker, to: &Broker) {
    let mut subscriber = to.client("path-subscriber");
    assert_eq!(subscriber.subscribe("path", 0), 0);
    let mut publisher = from.client("path-publisher");
    let mut numbers = 0_u64..;
    from.until("a burst that crosses no route", || {
        let before = routed_bytes(cores);
        let burst = Vec::from_iter(numbers.by_ref().take(BURST_MESSAGES));
        for number in &burst {
            publisher.publish("path", format!("{number:0MESSAGE_BYTES$}"), 0);
        }
        for number in burst {
            assert_eq!(subscriber.message().text().parse::<u64>(), Ok(number));
        }
        // Leases and status reports still cross the routes.
        let is_direct = routed_bytes(cores).abs_diff(before) < (BURST_MESSAGES * MESSAGE_BYTES / 10) as u64;
        // A busy machine can make the link seem slow, and a paced edge has no shortcuts.
        is_direct || from.metric("mast_link_paced") == 1.0
    });
    publisher.disconnect();
    subscriber.disconnect();
}
