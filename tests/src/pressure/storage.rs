//! Scenarios that fill the store or read much from it. Their clients use the fast edges; the slow edge is idle.

use super::testbed::{Edge, Tenant, Testbed};
use super::traffic::{Flow, assert_no_duplicate, beside_other_tenant};
use super::{Figures, scaled};
use crate::Connect;
use std::time::{Duration, Instant};

/// The pace of publishers, in bytes per second. A trim next to the data keeps up with it easily.
const PUBLISH_RATE: f64 = 3_000_000.0;

/// Creates an offline session of tenant A on a fast edge, and returns the CONNECT that resumes it.
fn offline_session(bed: &Testbed, name: &str, filters: &[String]) -> Connect {
    let connect = Connect::v5(name).persistent();
    let mut client = bed.open(Edge::Fast, Tenant::A, &connect);
    filters.iter().for_each(|filter| assert_eq!(client.subscribe(filter, 1), 1, "SUBACK for {filter}"));
    client.disconnect();
    connect
}

/// Moves a flow six levels deeper, and returns `count` of the 64 filters that then match all of its messages.
fn overlapping_filters(flow: &mut Flow, count: usize) -> Vec<String> {
    let filter = |wildcards: usize| {
        let levels: Vec<_> =
            (0..6).map(|level| if wildcards >> level & 1 == 1 { "+" } else { "x" }).collect();
        format!("{}/{}/+", flow.prefix, levels.join("/"))
    };
    let filters = (0..count).map(filter).collect();
    flow.prefix += "/x/x/x/x/x/x";
    filters
}

/// 96 MB for offline subscribers pass through a small store, within their tenant's `log_bytes`. No publish is refused, and
/// trimming does not move the messages over the idle edge's link.
pub fn trimming(bed: &Testbed, size: f64) -> Figures {
    let flow = Flow::new(bed, scaled(1920, size), 50_000).paced(PUBLISH_RATE);
    for _ in 0..3 {
        offline_session(bed, &bed.unique("device"), &[flow.filter()]);
    }
    let mut subscriber = bed.subscriber(Edge::OtherFast, Tenant::A, &flow.filter());
    let (meter, finished) = (bed.meter(), std::sync::OnceLock::new());
    let watch_link = || {
        while finished.get().is_none() {
            bed.pause(Duration::from_millis(200));
            let (bytes, payload) = (meter.bytes(), flow.bytes() as f64);
            assert!(bytes < payload / 20.0, "{bytes:.0} bytes crossed the idle edge's link for {payload}");
        }
    };
    bed.both(watch_link, || {
        flow.transfer(bed, &mut bed.client(Edge::Fast, Tenant::A), &mut subscriber);
        bed.wait_until_trimmed();
        finished.get_or_init(|| ());
    });
    assert_no_duplicate(&mut subscriber);
    Figures::default().with("link bytes", meter.total() / flow.bytes() as f64, "x")
}

/// Publishes 36 MB for an offline session with overlapping filters. Returns the bytes that a core writes per byte.
fn write_amplification(bed: &Testbed, size: f64, filters: usize) -> f64 {
    let mut flow = Flow::new(bed, scaled(1000, size), 36_000).paced(PUBLISH_RATE);
    let name = bed.unique("device");
    offline_session(bed, &name, &overlapping_filters(&mut flow, filters));
    let before = bed.bytes_written_per_core();
    flow.publish(bed, &mut bed.client(Edge::Fast, Tenant::A));
    bed.wait_until_trimmed();
    let written = bed.bytes_written_per_core() - before;
    assert!(written > 0.0, "the file system of the temporary directory does not count written bytes");
    bed.open(Edge::Fast, Tenant::A, &Connect::v5(&name)).disconnect();
    written / flow.bytes() as f64
}

/// Messages that match 64 filters of one offline session cost at most three times the writes of one filter, and
/// another tenant is not affected.
pub fn overlapping_writes(bed: &Testbed, size: f64) -> Figures {
    beside_other_tenant(bed, Edge::OtherFast, || {
        let [one, many] = [1, 64].map(|filters| write_amplification(bed, size, filters));
        assert!(
            many <= 3.0 * one,
            "a core writes {many:.1} x the input with 64 filters, {one:.1} x with one"
        );
        Figures::default().with("writes, 1 filter", one, "x").with_target("64 filters", many, "x", 3.0 * one)
    })
}

/// Tenant A tries to retain 72 MB in a small store. Only A is refused, and it keeps what was accepted. The amount
/// follows from the store's size, so there is no size factor.
pub fn retained_hoard(bed: &Testbed) -> Figures {
    let flow = Flow::new(bed, 360, 200_000).paced(2.0 * PUBLISH_RATE);
    let flow = Flow { topics: flow.count, retain: true, may_exceed_quota: true, ..flow };
    beside_other_tenant(bed, Edge::Fast, || {
        let mut publisher = bed.client(Edge::Fast, Tenant::A);
        let published = flow.publish(bed, &mut publisher);
        assert!(published.refused > 0, "the store accepted more than its limit");
        let alarms = bed.api().get("/api/v1/alarms").ok();
        let of_storage =
            alarms["items"].as_array().expect("a list").iter().filter(|alarm| alarm["kind"] == "storage");
        assert_eq!(Vec::from_iter(of_storage.map(|alarm| &alarm["tenant"])), ["a"]);
        // A refusal can be temporary, while a message is in both the log and the bucket, so A keeps trying.
        let more = Flow { prefix: bed.unique("flow"), count: 90, ..flow.clone() }.paced(PUBLISH_RATE);
        let accepted = published.accepted.len() + more.publish(bed, &mut publisher).accepted.len();

        let other = Flow { topics: 10, retain: true, ..Flow::new(bed, 10, 50_000) };
        let mut subscriber = bed.subscriber(Edge::Fast, Tenant::B, &other.filter());
        other.transfer(bed, &mut bed.client(Edge::Fast, Tenant::B), &mut subscriber);

        let mut subscriber = bed.subscriber(Edge::Fast, Tenant::A, &flow.filter());
        let retained = flow.receive_until(bed, &mut subscriber, |count| count == published.accepted.len());
        assert_eq!(retained, published.accepted, "the retained messages are not the accepted ones");
        Figures::default().with("A retains", (accepted * flow.len) as f64 / 1e6, "MB")
    })
}

/// How the 48 filters of an offline session relate to each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Filters {
    /// Every filter matches every message.
    Overlapping,
    /// Every message matches one filter.
    Disjoint,
}

/// Returns the seconds in which a session gets its backlog on another edge. With `None`, it has one filter.
fn replay_time(bed: &Testbed, size: f64, filters: Option<Filters>) -> f64 {
    let mut flow = Flow { topics: 48, ..Flow::new(bed, 48, scaled(3_900_000, size)) };
    let filters = match filters {
        None => vec![flow.filter()],
        Some(Filters::Overlapping) => overlapping_filters(&mut flow, 48),
        Some(Filters::Disjoint) => (0..48).map(|n| format!("{}/{n}", flow.prefix)).collect(),
    };
    // The backlog exceeds a device's limit.
    let connect = offline_session(bed, &bed.unique("application"), &filters);
    let mut publisher = bed.client(Edge::Fast, Tenant::A);
    for number in 0..flow.count {
        let id = flow.send(&mut publisher, number);
        assert_eq!(publisher.finish_publish(id, 1), 0, "message {number}");
    }
    let started = Instant::now();
    let mut subscriber = bed.open(Edge::OtherFast, Tenant::A, &connect);
    flow.receive(bed, &mut subscriber);
    let time = started.elapsed().as_secs_f64();
    assert_no_duplicate(&mut subscriber);
    time
}

/// A backlog of 48 messages of 3.9 MB is read about as fast with 48 filters as with one, in bounded memory.
pub fn large_backlog(bed: &Testbed, size: f64, filters: Filters) -> Figures {
    let (one, memory) = (replay_time(bed, size, None), bed.peak_server_mib());
    let many = replay_time(bed, size, Some(filters));
    Figures::default()
        .with("time, 1 filter", one, "s")
        .with_target("48 filters", many, "s", 2.0 * one + 1.0)
        .with("server peak, 1 filter", memory, "MiB")
        .with_target("48 filters", bed.peak_server_mib(), "MiB", 1.5 * memory + 64.0)
}

/// A subscriber that arrives right after 100,000 retained writes gets the first of them at once, and then all.
pub fn fresh_retained(bed: &Testbed, size: f64) -> Figures {
    let count = scaled(100_000, size);
    let flow = Flow { topics: count, retain: true, ..Flow::new(bed, count, 64) };
    let mut subscriber = bed.client(Edge::OtherFast, Tenant::A);
    flow.publish(bed, &mut bed.client(Edge::Fast, Tenant::A));
    let (started, mut first) = (Instant::now(), None);
    assert_eq!(subscriber.subscribe(&flow.filter(), 1), 1);
    flow.receive_until(bed, &mut subscriber, |received| {
        first = first.or((received > 0).then(|| started.elapsed()));
        received == count
    });
    let all = started.elapsed().as_secs_f64();
    assert_no_duplicate(&mut subscriber);
    Figures::default()
        .with_target("first", first.expect("a message").as_secs_f64(), "s", 0.5)
        .with("all", all, "s")
}
