//! Regression cases from other brokers' bugs, with the IDs of `tests/bug-cases.tsv`: retained messages, wills,
//! sessions, QoS 2, ordering and packet IDs.

use std::time::{Duration, Instant};

use mast_core::codec::{AckKind, PacketType, SubOptions};
use mast_tests::{
    Broker, Connect, Property, Version,
    client::{Out, qos},
};

const BOTH: [Version; 2] = [Version::V311, Version::V5];

fn options(max_qos: u8) -> SubOptions {
    SubOptions::new(qos(max_qos))
}

#[test]
fn bo_01_the_retain_flag_is_cleared_on_live_delivery_and_set_on_retained_delivery() {
    let broker = Broker::start();
    for version in BOTH {
        let topic = format!("t/{version:?}");
        let mut s = broker.client_of(version, "s");
        s.subscribe(&topic, 1);
        broker.client_of(version, "p").retain(&topic, "x", 1);
        assert!(!s.message().retain);
        let mut n = broker.client_of(version, "n");
        n.subscribe(&topic, 1);
        assert!(n.message().retain);
    }
}

#[test]
fn bo_02_retain_handling_applies_to_each_repeated_subscribe() {
    let broker = Broker::start();
    broker.client("p").retain("t", "x", 1);
    let mut s = broker.client("s");
    for (handling, copies) in [(0u8, 1), (0, 1), (1, 0), (2, 0), (9, 0), (1, 1)] {
        if handling == 9 {
            s.unsubscribe(&["t"]);
            continue;
        }
        s.subscribe_opt("t", SubOptions { retain_handling: handling, ..options(1) });
        s.messages(copies);
        s.assert_quiet();
    }
}

#[test]
fn bo_03_a_retained_will_replaces_the_stored_message() {
    let broker = Broker::start();
    broker.client("p").retain("t", "online", 1);
    let mut live = broker.client("live");
    live.subscribe_opt("t", SubOptions { retain_handling: 2, ..options(1) });
    Connect::v5("w").will("t", "offline", 1, true).open(&broker).reset();
    assert_eq!(live.message().text(), "offline");
    // The will may not have reached every shard yet.
    broker.client("w").retain("barrier", "x", 1);
    let mut n = broker.client("n");
    n.subscribe("t", 1);
    let m = n.message();
    assert_eq!((m.text(), m.retain), ("offline", true));
}

#[test]
fn bo_04_a_retained_qos2_message_is_delivered_at_each_subscribers_qos() {
    let broker = Broker::start();
    broker.client("p").retain("t", "x", 2);
    let mut a = broker.client("a");
    a.subscribe("t", 0);
    let m = a.message();
    assert_eq!((m.qos, m.id), (0, 0));
    let mut b = broker.client("b");
    b.subscribe("t", 2);
    let m = b.expect_publish();
    assert_eq!(m.qos, 2);
    b.ack(AckKind::PubRec, m.id);
    b.expect_ack(PacketType::PubRel, m.id, 0);
    b.ack(AckKind::PubComp, m.id);
    b.ping();
}

#[test]
fn bo_05_a_will_is_published_when_the_session_expires_before_the_will_delay() {
    let broker = Broker::start();
    let mut watcher = broker.client("watcher");
    watcher.subscribe("w", 1);
    let start = Instant::now();
    // The delay outlasts the test's deadline, so only the session's expiry can send this will.
    Connect::v5("c")
        .resume()
        .prop(Property::SessionExpiry(3))
        .will_with("w", "gone", 1, false, &[Property::WillDelay(300)])
        .open(&broker)
        .reset();
    assert_eq!(watcher.message().text(), "gone");
    let took = start.elapsed();
    assert!(took >= Duration::from_millis(2800), "{took:?}");
    watcher.assert_quiet();
}

#[test]
fn bo_06_a_takeover_publishes_only_the_old_connections_will() {
    let broker = Broker::start();
    for version in BOTH {
        let mut watcher = broker.client("watcher");
        watcher.subscribe("w/#", 1);
        let connect = Connect::new(version, "x").persistent();
        let mut old = connect.clone().will("w/old", "gone", 1, false).open(&broker);
        let mut new = connect.clone().will("w/new", "gone", 1, false).open(&broker);
        assert!(new.connack().session_present());
        old.expect_end(0x8E);
        assert_eq!(watcher.message().topic, "w/old");
        watcher.assert_quiet();
        new.ping();
        new.disconnect();
        watcher.assert_quiet();
        Connect::new(version, "x").open(&broker).disconnect();
    }
}

#[test]
fn bo_07_a_delayed_will_is_cancelled_by_resuming_and_sent_by_a_clean_start() {
    let broker = Broker::start();
    let mut watcher = broker.client("watcher");
    watcher.subscribe("w", 1);
    let will = Connect::v5("x").resume().prop(Property::SessionExpiry(300));
    let will = will.will_with("w", "gone", 1, false, &[Property::WillDelay(4)]);
    will.open(&broker).reset();
    let resumed = Connect::v5("x").persistent().open(&broker);
    assert!(resumed.connack().session_present());
    std::thread::sleep(Duration::from_secs(6));
    watcher.assert_quiet();
    resumed.disconnect();

    // The delay outlasts the test's deadline, so only the clean start can send this will.
    will.will_with("w", "gone", 1, false, &[Property::WillDelay(300)]).open(&broker).reset();
    let clean = Connect::v5("x").open(&broker);
    assert!(!clean.connack().session_present());
    assert_eq!(watcher.message().text(), "gone");
    watcher.assert_quiet();
}

#[test]
fn bo_08_a_session_expires_after_a_normal_disconnect() {
    let broker = Broker::start();
    let mut p = broker.client("p");
    let connect = Connect::v5("s").resume().prop(Property::SessionExpiry(3));
    let mut s = connect.open(&broker);
    s.subscribe("t", 1);
    let offline = Instant::now();
    s.disconnect();
    std::thread::sleep(Duration::from_secs(1));
    let s = connect.open(&broker);
    assert!(s.connack().session_present() || offline.elapsed() >= Duration::from_secs(3), "expired early");
    s.disconnect();
    p.publish("t", "x", 1);
    std::thread::sleep(Duration::from_secs(8));
    let mut s = connect.open(&broker);
    assert!(!s.connack().session_present());
    p.publish("t", "y", 1);
    s.assert_quiet();
}

#[test]
fn bo_09_an_empty_client_id_with_clean_session_0_is_refused_and_closed() {
    let broker = Broker::start();
    Connect::v311("").resume().expect_refusal(&broker, 2);
}

#[test]
fn bo_10_a_reconnect_during_backlog_delivery_loses_nothing_and_clean_start_clears_the_session() {
    let broker = Broker::start();
    let mut p = broker.client("p");
    for version in BOTH {
        let connect = Connect::new(version, "s").persistent();
        let mut s = connect.open(&broker);
        s.subscribe("q1", 1);
        s.subscribe("q2", 2);
        s.disconnect();
        for n in 0..100 {
            p.publish("q1", n.to_string(), 1);
            p.publish("q2", n.to_string(), 2);
        }
        let mut s = connect.open(&broker);
        let mut seen = s.messages(100);
        s.reset();
        let mut s = connect.open(&broker);
        let mut last = Vec::new();
        while seen.len() + last.len() < 200 {
            last.push(s.message());
        }
        // A QoS 1 message that was acknowledged just before the reset may arrive again with DUP.
        let known: Vec<_> = seen.iter().map(|m| (m.topic.clone(), m.payload.clone())).collect();
        while let Some(at) = last.iter().position(|m| known.contains(&(m.topic.clone(), m.payload.clone()))) {
            let m = last.remove(at);
            assert!(m.dup && m.qos == 1, "{m:?}");
            last.push(s.message());
        }
        seen.extend(last);
        for topic in ["q1", "q2"] {
            let numbers: Vec<u32> = seen
                .iter()
                .filter(|m| m.topic == topic)
                .map(|m| m.text().parse().expect("a number"))
                .collect();
            assert_eq!(numbers, (0..100).collect::<Vec<_>>(), "{topic}");
        }
        s.disconnect();
        p.publish("q1", "late", 1);
        let clean = Connect::new(version, "s").open(&broker);
        assert!(!clean.connack().session_present());
        clean.disconnect();
        let mut s = connect.open(&broker);
        assert!(!s.connack().session_present());
        s.assert_quiet();
        s.disconnect();
        Connect::new(version, "s").open(&broker).disconnect();
    }
}

#[test]
fn bo_11_a_qos2_publish_sent_five_times_is_delivered_once() {
    let broker = Broker::start();
    for version in BOTH {
        let mut s = broker.client_of(version, "s");
        s.subscribe("t", 2);
        let mut p = broker.client_of(version, "p");
        for n in 0..5 {
            p.send_publish(&Out { topic: "t", payload: b"x", qos: 2, id: 7, dup: n > 0, ..Out::default() });
            p.expect_ack(PacketType::PubRec, 7, 0);
        }
        p.ack(AckKind::PubRel, 7);
        p.expect_ack(PacketType::PubComp, 7, 0);
        p.ack(AckKind::PubRel, 7);
        let second = p.expect(PacketType::PubComp);
        assert!([0, 0x92].contains(&second.reason()), "{second:?}");
        assert_eq!(s.message().text(), "x");
        s.assert_quiet();
    }
}

#[test]
fn bo_12_a_session_resumed_after_pubrec_receives_pubrel_first() {
    let broker = Broker::start();
    let mut p = broker.client("p");
    for version in BOTH {
        let connect = Connect::new(version, "s").persistent();
        let mut s = connect.open(&broker);
        s.subscribe("t", 2);
        p.publish("t", "x", 2);
        let m = s.expect_publish();
        s.ack(AckKind::PubRec, m.id);
        s.expect_ack(PacketType::PubRel, m.id, 0);
        s.reset();
        let mut s = connect.open(&broker);
        let first = s.recv();
        assert_eq!((first.ty(), first.id()), (PacketType::PubRel, m.id));
        s.ack(AckKind::PubComp, m.id);
        s.assert_quiet();
        s.disconnect();
        Connect::new(version, "s").open(&broker).disconnect();
    }
}

#[test]
fn bo_13_nothing_is_resent_while_the_connection_stays_open() {
    let broker = Broker::start();
    let mut p = broker.client("p");
    let unacknowledged = [1, 2].map(|q| {
        let topic = format!("t/{q}");
        let connect = Connect::v5(&format!("s{q}")).persistent();
        let mut s = connect.open(&broker);
        s.subscribe(&topic, 2);
        let props = [Property::ContentType("a/b"), Property::UserProperty("k", "v")];
        p.publish_out(&Out { topic: &topic, payload: b"x", qos: q, props: &props, ..Out::default() });
        let first = s.expect_publish();
        (connect, s, first)
    });
    std::thread::sleep(Duration::from_secs(15));
    for (connect, mut s, first) in unacknowledged {
        s.assert_quiet();
        s.reset();
        let mut s = connect.open(&broker);
        let again = s.message();
        assert!(again.dup && !first.dup);
        assert_eq!((again.id, &again.payload, &again.props), (first.id, &first.payload, &first.props));
        s.disconnect();
    }
}

#[test]
fn bo_14_order_is_kept_when_a_backlog_is_delivered_during_publishing() {
    let broker = Broker::start();
    let connect = Connect::v5("s").persistent().prop(Property::ReceiveMaximum(20));
    let mut s = connect.open(&broker);
    s.subscribe("t", 1);
    s.disconnect();
    let mut p = broker.client("p");
    for n in 1..=500 {
        p.publish("t", n.to_string(), 1);
    }
    let publishing = std::thread::spawn(move || {
        for n in 501..=1000 {
            p.publish("t", n.to_string(), 1);
        }
    });
    let mut s = connect.open(&broker);
    for n in 1..=1000 {
        let m = s.message();
        assert!(!m.dup);
        assert_eq!(m.text(), n.to_string());
    }
    publishing.join().expect("the publisher");
    s.assert_quiet();
}

#[test]
fn bo_15_pubrel_as_the_first_packet_after_a_resume_releases_the_message() {
    let broker = Broker::start();
    let mut s = broker.client("s");
    s.subscribe("t", 2);
    let connect = Connect::v5("p").persistent();
    let mut p = connect.open(&broker);
    let props = [Property::UserProperty("k", "v")];
    let out = Out { topic: "t", payload: b"x", qos: 2, retain: true, id: 3, props: &props, ..Out::default() };
    p.send_publish(&out);
    p.expect_ack(PacketType::PubRec, 3, 0);
    p.reset();
    let mut p = connect.open(&broker);
    p.ack(AckKind::PubRel, 3);
    p.expect_ack(PacketType::PubComp, 3, 0);
    let m = s.message();
    assert_eq!((m.qos, m.topic.as_str(), m.text(), m.retain, m.props.user.len()), (2, "t", "x", false, 1));
    assert!(m.id != 0);
    let mut n = broker.client("n");
    n.subscribe("t", 2);
    let m = n.message();
    assert_eq!((m.qos, m.retain, m.text()), (2, true, "x"));
}

#[test]
fn bo_16_the_packet_ids_of_both_directions_are_independent() {
    let broker = Broker::start();
    let mut p = broker.client("p");
    for reconnect in [false, true] {
        let connect = Connect::v5("c").persistent();
        let mut c = connect.open(&broker);
        c.subscribe("t", 1);
        p.publish("t", "theirs", 1);
        let m = c.expect_publish();
        for q in [2, 1] {
            let out = Out { topic: "own", payload: b"x", qos: q, id: m.id, ..Out::default() };
            assert!(c.publish_out(&out) < 0x80);
        }
        if reconnect {
            c.reset();
            c = connect.open(&broker);
            let again = c.expect_publish();
            assert_eq!((again.id, again.dup, again.text()), (m.id, true, "theirs"));
        }
        c.ack(AckKind::PubAck, m.id);
        c.assert_quiet();
        c.disconnect();
        let mut c = connect.open(&broker);
        c.assert_quiet();
        c.disconnect();
        Connect::v5("c").open(&broker).disconnect();
    }
}

#[test]
fn bo_17_exceeding_receive_maximum_by_one_closes_the_connection() {
    let broker = Broker::with("[mqtt]\nreceive_maximum = 4\n");
    let mut c = broker.client("c");
    let r = c.connack().props().receive_maximum().expect("announced");
    assert_eq!(r, 4);
    for _ in 0..=r {
        c.send_publish(&Out { topic: "t", payload: b"x", qos: 2, ..Out::default() });
    }
    let seen = c.expect_end(0x93);
    assert!(seen.iter().all(|g| g.ty() == PacketType::PubRec && g.reason() < 0x80), "{seen:?}");
}

#[test]
fn bo_19_alias_mappings_end_with_the_connection_and_can_be_changed() {
    let broker = Broker::start();
    let mut s = broker.client("s");
    s.subscribe("#", 0);
    let connect = Connect::v5("p").persistent();
    let send = |p: &mut mast_tests::Client, topic: &str, payload: &[u8]| {
        let props = [Property::TopicAlias(1)];
        p.send_publish(&Out { topic, payload, props: &props, ..Out::default() });
    };
    let mut p = connect.open(&broker);
    send(&mut p, "a", b"1");
    assert_eq!(s.message().topic, "a");
    p.reset();
    let mut p = connect.open(&broker);
    send(&mut p, "", b"2");
    p.expect_end(0x82);
    let mut p = connect.open(&broker);
    send(&mut p, "b", b"3");
    send(&mut p, "c", b"4");
    send(&mut p, "", b"5");
    let topics: Vec<_> = s.messages(3).into_iter().map(|m| m.topic).collect();
    assert_eq!(topics, ["b", "c", "c"]);
}

#[test]
fn bo_38_expiry_of_retained_and_queued_messages_counts_down_across_a_restart() {
    let mut broker = Broker::start();
    for restart in [false, true] {
        let connect = Connect::v5("s").persistent();
        let mut s = connect.open(&broker);
        s.subscribe("q", 1);
        s.disconnect();
        let mut p = broker.client("p");
        let before_publish = Instant::now();
        let props = [Property::MessageExpiry(600)];
        let out = Out { payload: b"x", qos: 1, props: &props, ..Out::default() };
        p.publish_out(&Out { topic: "q", ..out.clone() });
        p.publish_out(&Out { topic: "r", retain: true, ..out });
        let start = Instant::now();
        if restart {
            broker.restart();
        }
        std::thread::sleep(Duration::from_secs(6).saturating_sub(start.elapsed()));
        let mut s = connect.open(&broker);
        let mut n = broker.client("n");
        n.subscribe("r", 1);
        for m in [s.message(), n.message()] {
            let waited = before_publish.elapsed().as_secs() as u32;
            let left = m.props.expiry.expect("an expiry");
            assert!(left <= 600 - 5 && left + waited + 4 >= 600, "{left} left of 600 after {waited} s");
        }
        s.disconnect();
        Connect::v5("s").open(&broker).disconnect();
    }
}

#[test]
fn bo_39_a_wills_message_expiry_begins_when_it_is_published() {
    let broker = Broker::start();
    for wait in [3u64, 8] {
        let watch = Connect::v5("watcher").persistent();
        let topic = format!("w/{wait}");
        let mut watcher = watch.open(&broker);
        watcher.subscribe(&topic, 1);
        watcher.disconnect();
        let props = [Property::WillDelay(2), Property::MessageExpiry(3)];
        let with_will = Connect::v5("dies").persistent().will_with(&topic, "gone", 1, true, &props);
        with_will.open(&broker).reset();
        std::thread::sleep(Duration::from_secs(wait));
        let mut watcher = watch.open(&broker);
        let mut late = broker.client("late");
        late.subscribe(&topic, 1);
        if wait == 3 {
            // The will is published after 2 s and expires at about 5 s. On a slow machine it may already have expired.
            for c in [&mut watcher, &mut late] {
                c.collect_publishes();
                for m in c.take_publishes() {
                    assert!(m.props.expiry.is_some_and(|e| e <= 3), "{m:?}");
                    c.acknowledge(&m);
                }
            }
        } else {
            watcher.assert_quiet();
            late.assert_quiet();
        }
        watcher.disconnect();
        Connect::v5("watcher").open(&broker).disconnect();
        Connect::v5("dies").open(&broker).disconnect();
    }
}
