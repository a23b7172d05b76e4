//! Tests the chaos oracles. Each case corrupts the history of a fault-free run in one place, and the responsible oracle
//! must report it.

use mast_sim::facts::{Delivery, End, Fact};
use mast_sim::history::{Entry, Line, judge};
use mast_sim::scenario::{ClientSpec, FilterSpec, Op, Role, WillSpec};
use mast_tests::chaos::script;

const PUBLISHER: usize = 0;
const SUBSCRIBER: usize = 1;
const OBSERVER: usize = 2;
const WORKERS: [usize; 2] = [3, 4];
/// The client that has a will.
const WILL_CLIENT: usize = 5;
/// A client of another tenant.
const OTHER_TENANT: usize = 6;

fn client(tenant: u8, name: &str, role: Role) -> ClientSpec {
    ClientSpec {
        tenant,
        name: name.to_owned(),
        v5: true,
        expiry_secs: 100_000,
        receive_maximum: 0,
        alias_maximum: 0,
        max_packet: 0,
        keep_alive: 0,
        role,
        reconnect_ms: 0,
        auth_steps: 0,
    }
}

fn subscribe(client: usize, filter: &str) -> (usize, Op) {
    let spec =
        FilterSpec { filter: filter.to_owned(), qos: 2, no_local: false, rap: false, retain_handling: 0 };
    (client, Op::Subscribe { filters: vec![spec], id: 0 })
}

fn publish(topic: &str, qos: u8, count: u32) -> (usize, Op) {
    let (retain, expiry_secs) = (topic == "a/kept", if topic == "a/brief" { 1000 } else { 0 });
    let topic = topic.to_owned();
    (PUBLISHER, Op::Publish { topic, qos, retain, expiry_secs, pad: 0, alias: false, count, clear: false })
}

/// Records the history of a fault-free run.
fn history() -> Vec<Line> {
    let clients = [
        client(0, "publisher", Role::Any),
        client(0, "subscriber", Role::Any),
        client(0, "observer", Role::Observer),
        client(0, "worker1", Role::Worker),
        client(0, "worker2", Role::Worker),
        client(0, "mortal", Role::Any),
        client(1, "subscriber", Role::Any),
    ];
    let connect = |client, will| (client, Op::Connect { clean: false, will });
    let mut steps: Vec<(usize, Op)> = (0..clients.len())
        .filter(|client| *client != WILL_CLIENT)
        .map(|client| connect(client, None))
        .collect();
    steps.extend([
        subscribe(SUBSCRIBER, "a/#"),
        subscribe(OBSERVER, "will/#"),
        subscribe(WORKERS[0], "$share/g/s/#"),
        subscribe(WORKERS[1], "$share/g/s/#"),
        subscribe(OTHER_TENANT, "#"),
        connect(WILL_CLIENT, Some(WillSpec { qos: 1, retain: false, delay_secs: 0 })),
        publish("a/1", 1, 3),
        publish("a/2", 2, 2),
        publish("a/brief", 1, 1),
        publish("s/1", 1, 3),
        publish("a/kept", 1, 1),
        publish("a/kept", 1, 1),
        subscribe(PUBLISHER, "a/kept"),
        (SUBSCRIBER, Op::Disconnect { with_will: false }),
        publish("a/1", 1, 2),
        connect(SUBSCRIBER, None),
        (WILL_CLIENT, Op::Cut),
    ]);
    script(&clients, &steps)
}

/// A history that a test case corrupts.
#[derive(Clone)]
struct Damaged(Vec<Line>);

impl Damaged {
    fn find(&self, which: impl Fn(&Fact) -> bool) -> Vec<usize> {
        let is_match = |(_, (_, entry)): &(usize, &Line)| matches!(entry, Entry::Fact(fact) if which(fact));
        self.0.iter().enumerate().filter(is_match).map(|(at, _)| at).collect()
    }

    /// Returns the indexes of the deliveries on `topic` to `client`.
    fn deliveries(&self, client: usize, topic: &str) -> Vec<usize> {
        self.find(|fact| matches!(fact, Fact::Delivered(d) if d.client == client && d.topic == topic))
    }

    fn fact(&mut self, at: usize) -> &mut Fact {
        match &mut self.0[at].1 {
            Entry::Fact(fact) => fact,
            other => panic!("{other:?} is not a fact"),
        }
    }

    fn delivery(&mut self, at: usize) -> &mut Delivery {
        match self.fact(at) {
            Fact::Delivered(delivery) => delivery,
            other => panic!("{other:?} is not a delivery"),
        }
    }

    fn duplicate(&mut self, at: usize) {
        let line = self.0[at].clone();
        self.0.insert(at + 1, line);
    }
}

type Damage = fn(&mut Damaged);

/// Each case: a description, the oracle that must report it, and the corruption.
const DAMAGES: [(&str, &str, Damage); 16] = [
    ("an acknowledged message is lost", "no acknowledged loss", |history| {
        let at = history.deliveries(SUBSCRIBER, "a/1")[1];
        history.0.remove(at);
    }),
    ("a message queued for an offline client is lost", "no acknowledged loss", |history| {
        let at = history.deliveries(SUBSCRIBER, "a/1")[4];
        history.0.remove(at);
    }),
    ("QoS 2 arrives twice", "exactly once", |history| {
        let at = history.deliveries(SUBSCRIBER, "a/2")[0];
        history.duplicate(at);
    }),
    ("QoS 1 arrives twice without a cause", "exactly once", |history| {
        let at = history.deliveries(SUBSCRIBER, "a/1")[0];
        history.duplicate(at);
    }),
    ("two messages are swapped", "order", |history| {
        let [first, second, ..] = history.deliveries(SUBSCRIBER, "a/1")[..] else {
            panic!("expected two deliveries")
        };
        let (one, other) = (history.delivery(first).uid, history.delivery(second).uid);
        (history.delivery(first).uid, history.delivery(second).uid) = (other, one);
    }),
    ("a will is published twice", "wills", |history| {
        let at = history.deliveries(OBSERVER, "will/mortal")[0];
        history.duplicate(at);
    }),
    ("a will is not published", "wills", |history| {
        let at = history.deliveries(OBSERVER, "will/mortal")[0];
        history.0.remove(at);
    }),
    ("a will is published after a clean end", "wills", |history| {
        let at = history.find(|fact| matches!(fact, Fact::Ended { client: WILL_CLIENT, .. }))[0];
        let Fact::Ended { end, .. } = history.fact(at) else { panic!("expected Fact::Ended") };
        *end = End::Clean;
    }),
    ("a message reaches another tenant", "origin", |history| {
        let at = history.deliveries(SUBSCRIBER, "a/1")[0];
        history.delivery(at).client = OTHER_TENANT;
    }),
    ("a message arrives that was never published", "origin", |history| {
        let at = history.deliveries(SUBSCRIBER, "a/1")[0];
        history.delivery(at).uid = Some(1_000_000);
    }),
    ("a message arrives without a subscription", "no delivery without a subscription", |history| {
        let at = history.deliveries(SUBSCRIBER, "a/1")[0];
        history.delivery(at).client = WILL_CLIENT;
    }),
    ("two members of a group get the same message", "shared groups", |history| {
        let taken = |worker: &usize| history.deliveries(*worker, "s/1").first().copied();
        let at = WORKERS.iter().find_map(taken).expect("a worker took something");
        history.duplicate(at);
        let delivery = history.delivery(at);
        delivery.client = WORKERS[usize::from(delivery.client == WORKERS[0])];
    }),
    ("a session is gone", "session present", |history| {
        let is_resume =
            |fact: &Fact| matches!(fact, Fact::Connected { client: SUBSCRIBER, present: true, .. });
        let at = history.find(is_resume)[0];
        let Fact::Connected { present, .. } = history.fact(at) else { panic!("expected Fact::Connected") };
        *present = false;
    }),
    ("a message has too long an expiry", "message expiry", |history| {
        let at = history.deliveries(SUBSCRIBER, "a/brief")[0];
        history.delivery(at).expiry = Some(1001);
    }),
    ("an outdated value is retained", "retained", |history| {
        let at = history.deliveries(OBSERVER, "a/kept")[0];
        let uid = &mut history.delivery(at).uid;
        *uid = uid.map(|uid| uid - 1);
    }),
    ("a retained message does not arrive", "retained replay", |history| {
        let at = history.deliveries(PUBLISHER, "a/kept")[0];
        history.0.remove(at);
    }),
];

#[test]
fn the_chaos_test_checkers_detect_each_deliberate_corruption_of_a_recorded_run() {
    let intact = Damaged(history());
    let tally = judge(&intact.0).unwrap_or_else(|breach| panic!("{}", breach.story(&intact.0)));
    assert!(tally.resumed > 0 && tally.wills > 0, "{tally:?}");
    for (damage, oracle, corrupt) in DAMAGES {
        let mut history = intact.clone();
        corrupt(&mut history);
        match judge(&history.0) {
            Ok(tally) => panic!("no oracle detected that {damage}: {tally:?}"),
            Err(breach) => assert_eq!(breach.promise, oracle, "{damage}: {}", breach.story(&history.0)),
        }
    }
}
