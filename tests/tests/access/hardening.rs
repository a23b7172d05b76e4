//! Hardening cases H14 to H17: passwords and ACLs. The shell's unit tests cover the hash functions.

use std::time::{Duration, Instant};

use mast_tests::{Broker, Client, Connect, two_tenants::runs_once, usage::cpu, ws};

fn password_broker(config: &str) -> Broker {
    let mut broker = Broker::prepared();
    broker.add_user("a", "pa");
    broker.configure(&format!(
        "[auth]\npassword_file = \"{{dir}}/users\"\n{config}\n[listener.main]\nbind = [\"{{ip}}\"]\nport = 1883\n\
         [listener.open]\nbind = [\"{{ip}}\"]\nport = 1884\nallow_anonymous = true\n"
    ));
    broker.launch();
    broker
}

/// Allows one failed login per user and second. The hash is cheap: a slow machine could not check Argon2 that often.
fn rate_limited_broker() -> Broker {
    crate::support::start_after(
        "mosquitto_passwd -H sha512 -c -b users a pa",
        "[auth]\npassword_file = '{dir}/users'\n[limits]\nlogin_rate_per_source = 0\nlogin_rate_per_user = 1",
    )
}

#[test]
fn h14_refusing_an_unknown_user_takes_as_long_as_refusing_a_wrong_password() {
    let broker = password_broker("[limits]\nlogin_rate_per_source = 0\nlogin_rate_per_user = 0\n");
    let refusal_time = |user: &str, n: u32| {
        let start = Instant::now();
        Connect::v5("c").login(user, &format!("wrong {n}")).expect_refusal(&broker, 0x86);
        start.elapsed()
    };
    // Other processes can only add time, so compare the fastest of alternating attempts.
    let mut known = Duration::MAX;
    let mut unknown = Duration::MAX;
    for n in 0..9 {
        known = known.min(refusal_time("a", n));
        unknown = unknown.min(refusal_time("nobody", n));
    }
    // Without a dummy hash check, an unknown user would be refused hundreds of times faster.
    assert!(unknown * 5 > known && known * 5 > unknown, "known {known:?}, unknown {unknown:?}");
}

#[test]
fn h15_a_login_flood_is_limited_and_does_not_block_other_clients() {
    let broker = password_broker(
        "hash_parallel = 1\nhash_queue = 2\n[limits]\nlogin_rate_per_source = 0\nlogin_rate_per_user = 0\n",
    );
    let waiting: Vec<Client> = (0..40)
        .map(|n| Connect::v5(&format!("c{n}")).login(&format!("u{n}"), "x").start_on(broker.tcp()))
        .collect();
    let mut open = Connect::v5("open").open_on(ws::tcp(broker.at(1884)));
    let before = cpu(&broker);
    open.ping();
    let spent = cpu(&broker) - before;
    assert!(spent < 10.0, "the ping waited for {spent} CPU seconds");
    let codes: Vec<u8> = waiting.into_iter().map(|mut c| c.recv().reason()).collect();
    assert!(codes.iter().all(|c| [0x86, 0x97, 0x9F].contains(c)), "{codes:02x?}");
    assert!(codes.contains(&0x97), "{codes:02x?}");

    let broker = rate_limited_broker();
    let waiting: Vec<Client> =
        (0..40).map(|n| Connect::v5("c").login("a", &format!("x{n}")).start_on(broker.tcp())).collect();
    let codes: Vec<u8> = waiting.into_iter().map(|mut c| c.recv().reason()).collect();
    assert!(codes.contains(&0x9F), "{codes:02x?}");
    // Other user names are not rate limited.
    assert_eq!(Connect::v5("c").login("other", "x").attempt(&broker).1.reason(), 0x86);
}

#[test]
fn h15_many_clients_that_share_a_user_can_connect_at_the_same_time() {
    // The login cache is empty, and the login rate limits have their defaults.
    let broker = password_broker("");
    let fleet: Vec<Client> =
        (0..300).map(|n| Connect::v5(&format!("c{n}")).login("a", "pa").start_on(broker.tcp())).collect();
    let codes: Vec<u8> = fleet.into_iter().map(|mut c| c.recv().reason()).collect();
    assert!(codes.iter().all(|code| *code == 0), "{codes:02x?}");
}

#[test]
fn h15_password_guessing_does_not_lock_out_a_user_who_has_logged_in_before() {
    let broker = rate_limited_broker();
    let guesses = || -> Vec<u8> {
        let guess = |n| Connect::v5("c").login("a", &format!("x{n}")).start_on(broker.tcp());
        let clients: Vec<Client> = (0..40).map(guess).collect();
        clients.into_iter().map(|mut c| c.recv().reason()).collect()
    };
    Connect::v5("owner").login("a", "pa").open(&broker).ping();
    let codes = guesses();
    assert!(codes.contains(&0x9F), "{codes:02x?}");
    (0..20).for_each(|_| Connect::v5("owner").login("a", "pa").open(&broker).ping());
}

#[test]
fn h15_long_user_names_and_client_ids_are_not_kept_in_memory() {
    runs_once("it measures the whole broker's memory");
    let mut broker = Broker::prepared();
    // Use a cheap hash, because this test only measures memory.
    let hash = "$6$AQIDBAUGBwgJCgsM$XtaqFTpVqKCBusKxL7SramYPpHVSOw+CXtRUIv0PpX6q57MW1a1RUVsLMxkhMn6XOYi3uYMZcGrMAEzcnh9EoA==";
    broker.write("users", &format!("a:{hash}\n"));
    broker.configure(
        "[auth]\npassword_file = \"{dir}/users\"\n[limits]\nlogin_rate_per_source = 0\n[flapping]\nmax_connects = 9\n\
         [listener.main]\nbind = [\"{ip}\"]\nport = 1883\n\
         [listener.open]\nbind = [\"{ip}\"]\nport = 1884\nallow_anonymous = true\n",
    );
    broker.launch();
    let long = "x".repeat(60_000);
    let connect_range = |from: usize, to: usize| {
        for n in from..to {
            Connect::v5("c").login(&format!("{long}{n}"), "x").expect_refusal(&broker, 0x86);
            Connect::v5(&format!("{long}{n}")).open_on(ws::tcp(broker.at(1884))).disconnect();
        }
    };
    connect_range(0, 100);
    let before = broker.rss();
    connect_range(100, 600);
    let grown = broker.rss().saturating_sub(before);
    assert!(grown < 20 << 20, "{grown} bytes for names of 60 MB");
}

#[test]
fn h16_an_invalid_password_file_fails_the_reload_and_unsafe_listeners_fail_the_start() {
    runs_once("the broker does not start");
    let broker = password_broker("[limits]\nlogin_rate_per_source = 0\nlogin_rate_per_user = 0\n");
    Connect::v5("c").login("a", "pa").open(&broker).ping();
    let good = std::fs::read_to_string(broker.dir().join("users")).expect("the file");
    broker.write("users", &format!("{good}broken line\n"));
    assert!(!broker.reload());
    Connect::v5("c").login("a", "pa").open(&broker).ping();
    broker.write("users", "");
    assert!(broker.reload());
    Connect::v5("c").login("a", "pa").expect_refusal(&broker, 0x86);
    // Without authentication, the broker refuses to listen on a non-loopback address.
    let mut open = Broker::prepared();
    open.configure("[listener.main]\nbind = [\"0.0.0.0\"]\nport = 0\n");
    open.spawn();
    assert_eq!(open.wait_exit().code(), Some(78), "{}", open.log());
}

#[test]
fn h17_acl_placeholders_never_expand_to_a_wildcard() {
    let mut broker = Broker::prepared();
    broker.write("acl", "pattern readwrite dev/%c/#\n");
    broker.configure("[auth]\nacl_file = \"{dir}/acl\"\n");
    broker.launch();
    let mut one = broker.client("one");
    assert!(one.publish("dev/one/x", "x", 1) < 0x80);
    assert_eq!(one.publish("dev/two/x", "x", 1), 0x87);
    for id in ["+", "#", "one/+", "+/+"] {
        let (mut c, connack) = Connect::v5(id).attempt(&broker);
        if connack.reason() == 0 {
            assert_eq!(c.publish("dev/one/x", "x", 1), 0x87, "{id}");
            assert_eq!(c.subscribe("dev/one/#", 1), 0x87, "{id}");
        }
    }
}
