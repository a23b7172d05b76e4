//! A cluster's log is limited by age and size. These limits do not affect sessions, subscriptions or retained messages.

use mast_tests::client::Out;
use mast_tests::{Api, Broker, Connect, Property, SubOptions, ws};
use std::time::Duration;

#[test]
fn a_session_survives_twice_the_logs_maximum_age() {
    let mut broker = Broker::of_cluster("[offline]\nmax_age = \"5s\"\n");
    let connect = Connect::v5("away").persistent();
    let mut session = connect.open(&broker);
    let mut options = SubOptions::new(mast_tests::client::qos(2));
    options.retain_as_published = true;
    assert_eq!(session.subscribe_all(&[("t/#", options)], &[Property::SubscriptionId(77)]).codes(), [2]);
    session.disconnect();
    let mut publisher = broker.client("publisher");
    for n in 0..10 {
        assert_eq!(publisher.publish("t/old", n.to_string(), 1), 0);
    }
    assert!(publisher.retain("kept", "still here", 1) < 0x80);
    std::thread::sleep(Duration::from_secs(12));
    // Restart, because an edge caches recent messages for longer than the log keeps them.
    broker.restart();
    let mut publisher = broker.client("publisher");

    let new_out = Out { topic: "t/new", payload: b"new", qos: 2, retain: true, ..Out::default() };
    assert!(publisher.publish_out(&new_out) < 0x80);
    for _ in 0..2 {
        let mut session = connect.open(&broker);
        assert!(session.connack().session_present());
        let new = session.message();
        assert_eq!((new.text(), new.qos, new.retain), ("new", 2, true));
        assert_eq!(new.props.sub_ids, [77]);
        session.assert_quiet();
        session.disconnect();
        // The next connection goes to the other edge.
        assert!(publisher.publish_out(&new_out) < 0x80);
    }
    let mut late = broker.client("late");
    late.subscribe("kept", 1);
    assert_eq!(late.message().text(), "still here");
}

#[test]
fn a_shared_subscription_outlives_a_restart_of_all_edges() {
    let mut broker = Broker::of_cluster("");
    let connect = Connect::v5("away").persistent();
    let mut session = connect.open(&broker);
    assert_eq!(session.subscribe("$share/group/jobs", 1), 1);
    session.disconnect();
    broker.restart();
    assert_eq!(broker.client("publisher").publish("jobs", "job", 1), 0);
    assert_eq!(connect.open(&broker).message().text(), "job");
}

#[test]
fn one_tenant_filling_the_log_does_not_affect_another_tenants_data() {
    let broker = Broker::of_cluster(
        "[cluster]\nmax_bytes = \"64MiB\"\n\
         [listener.plant]\nbind = [\"{ip}\"]\nport = 1883\ntenant = \"plant\"\n\
         [listener.telemetry]\nbind = [\"{ip}\"]\nport = 1884\ntenant = \"telemetry\"\n\
         [tenant.plant]\n[tenant.telemetry]\n",
    );
    let plant = |connect: Connect| connect.open_on(ws::tcp(broker.at(1883)));
    let mut session = plant(Connect::v5("panel").persistent());
    session.subscribe("alarm/#", 1);
    session.disconnect();
    let mut publisher = plant(Connect::v5("publisher"));
    assert!(publisher.retain("state", "running", 1) < 0x80);
    assert_eq!(publisher.publish("alarm/1", "before the flood", 1), 0);

    let payload = vec![b'x'; 256 << 10];
    let mut floods = [0, 1].map(|n| Connect::v5(&format!("flood{n}")).open_on(ws::tcp(broker.at(1884))));
    let (mut accepted, mut refused) = (0, 0);
    while refused < 20 && accepted < 1000 {
        for flood in &mut floods {
            match flood.publish("telemetry", &payload, 1) {
                code if code < 0x80 => accepted += 1,
                _ => refused += 1,
            }
        }
    }
    println!("{accepted} messages accepted, {refused} refused");

    // Run twice, once on each edge.
    for n in 0..2 {
        let mut fresh = plant(Connect::v5(&format!("fresh{n}")).persistent());
        assert_eq!(fresh.subscribe("state", 1), 1);
        assert_eq!(fresh.message().text(), "running");
        fresh.disconnect();
        assert!(plant(Connect::v5(&format!("fresh{n}")).persistent()).connack().session_present());
    }
    let mut session = plant(Connect::v5("panel").persistent());
    assert!(session.connack().session_present());
    let before = session.message();
    assert_eq!(before.text(), "before the flood");
}

#[test]
fn a_full_cluster_refuses_new_messages_and_keeps_the_acknowledged_ones() {
    const PORTS: [u16; 3] = [1883, 1884, 1885];
    let broker = Broker::of_cluster(
        "[cluster]\nmax_bytes = \"64MiB\"\n\
         [listener.quiet]\nbind = [\"{ip}\"]\nport = 1883\ntenant = \"quiet\"\n\
         [listener.large]\nbind = [\"{ip}\"]\nport = 1884\ntenant = \"large\"\n\
         [listener.late]\nbind = [\"{ip}\"]\nport = 1885\ntenant = \"late\"\n\
         [tenant.quiet.limits]\nreserved_storage = \"28MiB\"\n[tenant.large]\n[tenant.late]\n",
    );
    let reader = |port| Connect::v5("reader").persistent().open_on(ws::tcp(broker.at(port)));
    let [mut quiet, mut large, mut late] = PORTS.map(|port| {
        let mut session = reader(port);
        session.subscribe("data", 1);
        session.disconnect();
        Connect::v5("writer").open_on(ws::tcp(broker.at(port)))
    });
    let padding = "x".repeat(200_000);
    let payload = |n: usize| format!("{n} {padding}");
    for n in 0..110 {
        assert_eq!(quiet.publish("data", payload(n), 1), 0);
    }
    let [of_large, of_late] = [&mut large, &mut late]
        .map(|writer| (0..300).find(|n| writer.publish("data", payload(*n), 1) == 0x97).expect("a refusal"));
    assert_eq!(large.publish("data", payload(of_large), 1), 0x97);
    for n in 110..120 {
        assert_eq!(quiet.publish("data", payload(n), 1), 0, "the reservation is not used up");
    }

    let drain = |port: u16, count: usize| {
        let mut session = reader(port);
        for n in 0..count {
            assert_eq!(session.message().text().split(' ').next(), Some(n.to_string().as_str()));
        }
        session.disconnect();
    };
    drain(PORTS[1], of_large);
    broker.until("room", || large.publish("data", payload(of_large), 1) == 0);
    drain(PORTS[0], 120);
    drain(PORTS[2], of_late);
}

#[test]
fn connected_subscribers_get_states_and_wills_from_a_full_cluster() {
    let broker = Broker::of_cluster("[cluster]\nmax_bytes = \"64MiB\"\n");
    // Consecutive connections go to different edges.
    let mut panels = ["left", "right"].map(|name| broker.client(name));
    for panel in &mut panels {
        assert_eq!(panel.subscribe("plug/state", 1), 1);
    }
    let mut plugs = [Connect::v5("clean"), Connect::v5("persistent").persistent()]
        .map(|connect| connect.will("plug/state", "offline", 0, true).open(&broker));
    // A trim cannot free the space of retained messages.
    let payload = vec![b'x'; 256 << 10];
    let refusals = (0..1000).filter(|n| plugs[0].retain(&format!("hoard/{n}"), &payload, 1) == 0x97);
    assert_eq!(refusals.take(20).count(), 20);

    for mut plug in plugs {
        plug.retain("plug/state", "on", 0);
        for panel in &mut panels {
            assert_eq!(panel.message().text(), "on");
        }
        plug.reset();
        for panel in &mut panels {
            assert_eq!(panel.message().text(), "offline");
        }
    }
}

#[test]
fn a_tenant_over_its_log_limit_loses_its_oldest_messages() {
    // The usage leaves out the messages that arrive while a trim starts, until the next trim.
    let broker = Broker::of_cluster(
        "[cluster]\ntrim_interval = \"20s\"\n[store]\ntail_ring = \"1MiB\"\n\
         [listener.plant]\nbind = [\"{ip}\"]\nport = 1883\ntenant = \"plant\"\n\
         [listener.telemetry]\nbind = [\"{ip}\"]\nport = 1884\ntenant = \"telemetry\"\n\
         [tenant.plant]\n[tenant.telemetry.limits]\nlog_bytes = \"4MiB\"\n",
    );
    let mut publishers = [1884, 1883].map(|port| {
        let connect = |name: &str| Connect::v5(name).persistent().open_on(ws::tcp(broker.at(port)));
        let mut session = connect("away");
        session.subscribe("t", 1);
        session.disconnect();
        connect("publisher")
    });
    let payload = vec![b'x'; 64 << 10];
    let mut publish = |count: usize, payload: &[u8]| {
        for publisher in &mut publishers {
            (0..count).for_each(|_| assert_eq!(publisher.publish("t", payload, 1), 0));
        }
    };
    publish(160, &payload);
    let api = Api::bootstrap(&broker);
    let used = |tenant: &str| {
        let limit = api.get(&format!("/api/v1/tenants/{tenant}/limits/log_bytes")).ok();
        limit["used"].as_u64().expect("the usage is reported")
    };
    // Usage is reported with a delay. The plant published last, so once its usage is complete, so is the other's.
    broker.until("the usage to be reported", || used("plant") > 10 << 20);
    broker.until("the oldest messages to be trimmed", || used("telemetry") <= 4 << 20);
    publish(1, b"the last one");

    // The remaining messages arrive, up to the last. The edges' caches are too small to hold any that were trimmed.
    let mut count = [0, 0];
    for (port, count) in [1883, 1884].into_iter().zip(&mut count) {
        let mut session = Connect::v5("away").persistent().open_on(ws::tcp(broker.at(port)));
        while session.message().text() != "the last one" {
            *count += 1;
        }
    }
    assert_eq!(count[0], 160);
    assert!((1..=64).contains(&count[1]), "{count:?}");
}
