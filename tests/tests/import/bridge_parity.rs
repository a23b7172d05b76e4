//! An imported bridge does what Mosquitto's does. `MAST_BRIDGE_SEEDS` sets the number of generated scenarios.

use crate::import::cases::import_and_start;
use crate::support::*;
use mast_core::rng::Rng;
use mast_tests::broker::PORT;
use mast_tests::mosquitto::Mosquitto;
use mast_tests::shaper::Shaper;
use mast_tests::{Broker, Client, Connect};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

const HUB: &str = "allow_anonymous true";
const STATE: &str = "$SYS/broker/connection/site/state";

fn bridge(addresses: &str, options: &str) -> String {
    format!(
        "allow_anonymous true\nconnection c\naddresses {addresses}\nremote_clientid site\nrestart_timeout 1\n{options}\n"
    )
}

fn imported(options: &str) -> Broker {
    let mut broker = Broker::prepared();
    sh(&broker, "mkdir case out");
    broker.write("case/mosquitto.conf", &format!("listener {PORT} {}\n{options}", broker.address().ip()));
    import_and_start(&mut broker, 0);
    broker
}

fn address_of(broker: &Mosquitto) -> SocketAddr {
    (broker.ip(), PORT).into()
}

fn open(address: SocketAddr, filter: Option<&str>) -> Client {
    let mut client = Connect::v5("").open_on(mast_tests::ws::tcp(address));
    filter.into_iter().for_each(|filter| _ = client.subscribe(filter, 1));
    client
}

fn wait_for_state(states: &mut Client, state: &str) {
    while states.message().text() != state {}
}

/// The retained values under `filter`, by topic.
fn retained(address: SocketAddr, filter: &str) -> BTreeMap<String, String> {
    let mut client = open(address, Some(filter));
    client.subscribe("end", 1);
    client.publish("end", "", 1);
    let messages = std::iter::repeat_with(|| client.message()).take_while(|message| message.topic != "end");
    messages
        .filter(|message| message.retain)
        .map(|message| (message.topic.clone(), message.text().to_owned()))
        .collect()
}

#[test]
fn retained_messages_are_sent_again_to_a_hub_that_has_lost_its_data() {
    for protocol in ["mqttv311", "mqttv50"] {
        let mut hub = Mosquitto::with(HUB);
        let site = imported(&bridge(
            &address_of(&hub).to_string(),
            &format!("topic st/# out 1\nbridge_protocol_version {protocol}"),
        ));
        site.client("").retain("st/a", "1", 1);
        assert_eq!(open(address_of(&hub), Some("st/#")).message().text(), "1");
        hub.stop();
        hub.launch();
        assert_eq!(open(address_of(&hub), Some("st/#")).message().text(), "1");
    }
}

#[test]
fn a_retained_value_that_changes_during_an_outage_survives_a_two_way_route() {
    let hub = Mosquitto::with(HUB);
    let link = Shaper::to(address_of(&hub));
    let site = imported(&bridge(&link.address().to_string(), "topic st/# both 1"));
    let (mut states, mut at_hub) = (open(site.address(), Some(STATE)), open(address_of(&hub), Some("st/#")));
    site.client("").retain("st/a", "old", 1);
    assert_eq!(at_hub.message().text(), "old");
    wait_for_state(&mut states, "1");
    link.set_closed(true);
    wait_for_state(&mut states, "0");
    publish_many(&mut site.client(""), 900, |_, id| publish("st/filler", id, &"x".repeat(500)));
    site.client("").retain("st/a", "new", 1);
    let mut at_site = open(site.address(), Some("st/a"));
    link.set_closed(false);
    while at_hub.message().text() != "new" {}
    // The second copy is the hub's, which the bridge's subscription has requested.
    assert!(at_site.messages(2).iter().all(|message| message.text() == "new"));
    // A marker on another topic can overtake the retained message, so each subscriber waits for that itself.
    for address in [site.address(), address_of(&hub)] {
        assert_eq!(open(address, Some("st/a")).message().text(), "new");
    }
}

#[test]
fn a_bridge_returns_to_its_first_address_unless_round_robin_is_set() {
    let (mut first, spare) = (Mosquitto::prepared(HUB), Mosquitto::with(HUB));
    let addresses = format!("{} {}", address_of(&first), address_of(&spare));
    let options = |name: &str| {
        format!("topic t out 1\nremote_clientid {name}\nnotification_topic up/{name}\nround_robin {name}")
    };
    let _sites = ["true", "false"]
        .map(|name| imported(&bridge(&addresses, &options(name)).replace("remote_clientid site\n", "")));
    ["true", "false"]
        .iter()
        .for_each(|name| wait_for_state(&mut open(address_of(&spare), Some(&format!("up/{name}"))), "1"));
    first.launch();
    wait_for_state(&mut open(address_of(&first), Some("up/false")), "1");
    wait_for_state(&mut open(address_of(&spare), Some("up/false")), "0");
    assert_eq!(retained(address_of(&spare), "up/#")["up/true"], "1");
}

#[test]
fn bridges_share_the_messages_of_a_shared_subscription() {
    let hub = Mosquitto::with(HUB);
    let sites = ["mqttv311", "mqttv50"].map(|protocol| {
        let options =
            format!("topic $share/g/jobs/# in 1\nbridge_protocol_version {protocol}\nnotification_topic up");
        let site = imported(
            &bridge(&address_of(&hub).to_string(), &options)
                .replace("clientid site", &format!("clientid {protocol}")),
        );
        wait_for_state(&mut open(site.address(), Some("up")), "1");
        site
    });
    let mut workers = sites.each_ref().map(|site| open(site.address(), Some("jobs/#")));
    publish_many(&mut open(address_of(&hub), None), 10, |n, id| publish(&format!("jobs/{n}"), id, "x"));
    assert_eq!(
        BTreeSet::from_iter(
            workers.iter_mut().flat_map(|worker| worker.messages(5)).map(|message| message.topic)
        )
        .len(),
        10
    );
}

#[test]
fn a_mosquitto_site_reports_its_state_to_a_mast_hub() {
    let hub = Broker::start();
    let mut states = open(hub.address(), Some("$SYS/broker/connection/#"));
    let site = Mosquitto::with(&bridge(&hub.address().to_string(), "topic t out 1"));
    wait_for_state(&mut states, "1");
    drop(site);
    wait_for_state(&mut states, "0");
    assert_eq!(retained(hub.address(), STATE)[STATE], "0");
    assert_ne!(hub.client("").publish("$SYS/broker/connection/site/other", "x", 1), 0);
}

/// The site or the hub in a generated scenario. Each side publishes only under its own name.
struct Side {
    address: SocketAddr,
    prefix: &'static str,
    reader: Client,
    received: BTreeSet<String>,
}

impl Side {
    fn new(address: SocketAddr, prefix: &'static str) -> Side {
        Side {
            address,
            prefix,
            reader: open(address, Some(&format!("{prefix}d/#"))),
            received: BTreeSet::new(),
        }
    }

    fn publish_some(&self, name: &str, rng: &mut Rng, counter: &mut u64) {
        let mut writer = open(self.address, None);
        for _ in 0..rng.below(8) {
            *counter += 1;
            let (topic, value) =
                (format!("{}d/{name}/{}", self.prefix, rng.below(3)), format!("{counter:04}"));
            _ = if rng.below(2) == 0 {
                writer.retain(&topic, value, 1)
            } else {
                writer.publish(&topic, value, 1)
            };
        }
    }

    /// Publishes markers until one has reached `other`.
    fn reach(&self, name: &str, other: &mut Side, marker: &str) {
        let (mut writer, end) = (open(self.address, None), Instant::now() + mast_tests::broker::DEADLINE);
        while !other.received.remove(marker) {
            assert!(Instant::now() < end, "{marker} does not arrive");
            writer.publish(&format!("{}d/{name}/marker", self.prefix), marker, 1);
            std::thread::sleep(Duration::from_millis(30));
            other.reader.collect_publishes();
            for message in other.reader.take_publishes() {
                other.reader.acknowledge(&message);
                other.received.insert(message.text().to_owned());
            }
        }
    }
}

/// What the site and the hub have received, and the values that they retain.
type Outcome = [(BTreeSet<String>, BTreeMap<String, String>); 2];

fn run_scenario(seed: u64, on_mast: bool) -> (String, Outcome) {
    let (mut rng, mut hub, mut counter) = (Rng::new(seed), Mosquitto::with(HUB), 0);
    let link = Shaper::to(address_of(&hub));
    let prefixes = [("", ""), ("", "sites/4/"), ("local/", "remote/")][rng.below(3) as usize];
    let mapping =
        if prefixes.1.is_empty() { String::new() } else { format!("{} {}", prefixes.0, prefixes.1) };
    let mapping =
        if prefixes.0.is_empty() && !mapping.is_empty() { format!("\"\"{mapping}") } else { mapping };
    let routes = [&["d/# both"][..], &["d/site/# out", "d/hub/# in"]][rng.below(2) as usize];
    let options = format!(
        "{}bridge_protocol_version {}\ncleansession {}\nlocal_cleansession false",
        String::from_iter(routes.iter().map(|route| format!("topic {route} 1 {mapping}\n"))),
        ["mqttv31", "mqttv311", "mqttv50"][rng.below(3) as usize],
        rng.below(3) == 0,
    );
    let config = bridge(&link.address().to_string(), &options);
    let (mast, mosquitto) =
        (on_mast.then(|| imported(&config)), (!on_mast).then(|| Mosquitto::with(&config)));
    let address = mast.as_ref().map(Broker::address).or(mosquitto.as_ref().map(address_of)).expect("a site");
    let (mut site, mut centre) = (Side::new(address, prefixes.0), Side::new(address_of(&hub), prefixes.1));
    let mut states = open(address, Some(STATE));
    for round in 0..5 {
        if round % 2 == 1 {
            link.set_closed(true);
            wait_for_state(&mut states, "0");
            if rng.below(2) == 0 {
                hub.stop();
                hub.launch();
                centre = Side { received: centre.received, ..Side::new(centre.address, centre.prefix) };
            }
        }
        if round > 0 {
            site.publish_some("site", &mut rng, &mut counter);
            centre.publish_some("hub", &mut rng, &mut counter);
        }
        link.set_closed(false);
        if round == 0 || round % 2 == 1 {
            wait_for_state(&mut states, "1");
        }
        for pass in 0..3 {
            site.reach("site", &mut centre, &format!("up {round} {pass}"));
            centre.reach("hub", &mut site, &format!("down {round} {pass}"));
        }
    }
    let outcome = [site, centre].map(|side| {
        let numbers = side.received.into_iter().filter(|text| text.parse::<u64>().is_ok());
        (numbers.collect(), retained(side.address, &format!("{}d/#", side.prefix)))
    });
    (options, outcome)
}

#[test]
fn an_imported_bridge_delivers_all_that_mosquittos_does_and_retains_values_at_least_as_new() {
    for seeds in Vec::from_iter(0..rounds("MAST_BRIDGE_SEEDS", 6) as u64).chunks(3) {
        let start =
            |seed: u64| [false, true].map(|on_mast| std::thread::spawn(move || run_scenario(seed, on_mast)));
        for (seed, runs) in Vec::from_iter(seeds.iter().map(|seed| (*seed, start(*seed)))) {
            let [(options, expected), (_, actual)] =
                runs.map(|run| run.join().unwrap_or_else(|_| panic!("seed {seed}")));
            for ((received, values), (own_received, own_values)) in expected.iter().zip(&actual) {
                let is_current = values.iter().all(|(topic, value)| own_values.get(topic) >= Some(value));
                assert!(
                    own_received.is_superset(received) && is_current,
                    "seed {seed}: {options}\n{expected:?}\n{actual:?}"
                );
            }
        }
    }
}
