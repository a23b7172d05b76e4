//! Whether the black-box checker notices anything: the history of a run in which nothing goes wrong is damaged in one place, and
//! the oracle that is meant for this must say so.

use mast_sim::facts::{Delivery, End, Fact};
use mast_sim::history::{Entry, Line, judge};
use mast_sim::scenario::{ClientSpec, FilterSpec, Op, Role, WillSpec};
use mast_tests::chaos::script;

const PUBLISHER: usize = 0;
const SUBSCRIBER: usize = 1;
const OBSERVER: usize = 2;
const WORKERS: [usize; 2] = [3, 4];
/// It has a will.
const MORTAL: usize = 5;
/// Of another tenant.
const NEIGHBOUR: usize = 6;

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

/// What happens when nothing goes wrong.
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
    let mut steps: Vec<(usize, Op)> =
        (0..clients.len()).filter(|client| *client != MORTAL).map(|client| connect(client, None)).collect();
    steps.extend([
        subscribe(SUBSCRIBER, "a/#"),
        subscribe(OBSERVER, "will/#"),
        subscribe(WORKERS[0], "$share/g/s/#"),
        subscribe(WORKERS[1], "$share/g/s/#"),
        subscribe(NEIGHBOUR, "#"),
        connect(MORTAL, Some(WillSpec { qos: 1, retain: false, delay_secs: 0 })),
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
        (MORTAL, Op::Cut),
    ]);
    script(&clients, &steps)
}

/// A history to be damaged.
#[derive(Clone)]
struct Damaged(Vec<Line>);

impl Damaged {
    fn find(&self, which: impl Fn(&Fact) -> bool) -> Vec<usize> {
        let is_it = |(_, (_, entry)): &(usize, &Line)| matches!(entry, Entry::Fact(fact) if which(fact));
        self.0.iter().enumerate().filter(is_it).map(|(at, _)| at).collect()
    }

    /// What a client got of a topic.
    fn deliveries(&self, client: usize, topic: &str) -> Vec<usize> {
        self.find(|fact| matches!(fact, Fact::Delivered(d) if d.client == client && d.topic == topic))
    }

    fn fact(&mut self, at: usize) -> &mut Fact {
        match &mut self.0[at].1 {
            Entry::Fact(fact) => fact,
            other => panic!("{other:?} is no fact"),
        }
    }

    fn delivery(&mut self, at: usize) -> &mut Delivery {
        match self.fact(at) {
            Fact::Delivered(delivery) => delivery,
            other => panic!("{other:?} is no delivery"),
        }
    }

    fn double(&mut self, at: usize) {
        let line = self.0[at].clone();
        self.0.insert(at + 1, line);
    }
}

type Damage = fn(&mut Damaged);

/// Each with the oracle that has to notice.
const DAMAGES: [(&str, &str, Damage); 16] = [
    ("an acknowledged message is lost", "no acknowledged loss", |history| {
        let at = history.deliveries(SUBSCRIBER, "a/1")[1];
        history.0.remove(at);
    }),
    ("what waited for an absent client is lost", "no acknowledged loss", |history| {
        let at = history.deliveries(SUBSCRIBER, "a/1")[4];
        history.0.remove(at);
    }),
    ("QoS 2 comes twice", "exactly once", |history| {
        let at = history.deliveries(SUBSCRIBER, "a/2")[0];
        history.double(at);
    }),
    ("QoS 1 comes twice without a cause", "exactly once", |history| {
        let at = history.deliveries(SUBSCRIBER, "a/1")[0];
        history.double(at);
    }),
    ("two messages change places", "order", |history| {
        let [first, second, ..] = history.deliveries(SUBSCRIBER, "a/1")[..] else { panic!("two came") };
        let (one, other) = (history.delivery(first).uid, history.delivery(second).uid);
        (history.delivery(first).uid, history.delivery(second).uid) = (other, one);
    }),
    ("a will goes out twice", "wills", |history| {
        let at = history.deliveries(OBSERVER, "will/mortal")[0];
        history.double(at);
    }),
    ("a will does not go out", "wills", |history| {
        let at = history.deliveries(OBSERVER, "will/mortal")[0];
        history.0.remove(at);
    }),
    ("a will goes out after a clean end", "wills", |history| {
        let at = history.find(|fact| matches!(fact, Fact::Ended { client: MORTAL, .. }))[0];
        let Fact::Ended { end, .. } = history.fact(at) else { panic!("it is an end") };
        *end = End::Clean;
    }),
    ("a message comes to another tenant", "origin", |history| {
        let at = history.deliveries(SUBSCRIBER, "a/1")[0];
        history.delivery(at).client = NEIGHBOUR;
    }),
    ("a message comes that nobody published", "origin", |history| {
        let at = history.deliveries(SUBSCRIBER, "a/1")[0];
        history.delivery(at).uid = Some(1_000_000);
    }),
    ("a message comes that nobody asked for", "no delivery without a subscription", |history| {
        let at = history.deliveries(SUBSCRIBER, "a/1")[0];
        history.delivery(at).client = MORTAL;
    }),
    ("two members of a group get the same", "shared groups", |history| {
        let taken = |worker: &usize| history.deliveries(*worker, "s/1").first().copied();
        let at = WORKERS.iter().find_map(taken).expect("a worker took something");
        history.double(at);
        let delivery = history.delivery(at);
        delivery.client = WORKERS[usize::from(delivery.client == WORKERS[0])];
    }),
    ("a session is gone", "session present", |history| {
        let came = |fact: &Fact| matches!(fact, Fact::Connected { client: SUBSCRIBER, present: true, .. });
        let at = history.find(came)[0];
        let Fact::Connected { present, .. } = history.fact(at) else { panic!("it is a connection") };
        *present = false;
    }),
    ("a message lives longer than it may", "message expiry", |history| {
        let at = history.deliveries(SUBSCRIBER, "a/brief")[0];
        history.delivery(at).expiry = Some(1001);
    }),
    ("the value before the last is retained", "retained", |history| {
        let at = history.deliveries(OBSERVER, "a/kept")[0];
        let uid = &mut history.delivery(at).uid;
        *uid = uid.map(|uid| uid - 1);
    }),
    ("a retained message does not come", "retained messages that are owed", |history| {
        let at = history.deliveries(PUBLISHER, "a/kept")[0];
        history.0.remove(at);
    }),
];

#[test]
fn damage_to_a_history_is_noticed_by_the_oracle_that_is_meant_for_it() {
    let whole = Damaged(history());
    let tally = judge(&whole.0).unwrap_or_else(|breach| panic!("{}", breach.story(&whole.0)));
    assert!(tally.resumed > 0 && tally.wills > 0, "{tally:?}");
    for (damage, promise, plant) in DAMAGES {
        let mut history = whole.clone();
        plant(&mut history);
        match judge(&history.0) {
            Ok(tally) => panic!("nobody notices that {damage}: {tally:?}"),
            Err(breach) => assert_eq!(breach.promise, promise, "{damage}: {}", breach.story(&history.0)),
        }
    }
}
