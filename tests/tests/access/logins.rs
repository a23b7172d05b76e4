//! Password logins of fleets, and of tenants that share a node.

use crate::support::{assert_contains, login, sh, start_after};
use mast_tests::http::{Response, Server};
use mast_tests::{Api, Broker, Connect};
use serde_json::json;
use std::time::Duration;

const PASSWORDS: &str = "[auth]\npassword_file = '{dir}/users'\n";

/// Users `u0`, `u1`, ... with Mosquitto's `$7$` hash of `secret`.
fn fleet(size: usize, config: &str) -> Broker {
    let script =
        format!("seq -f 'u%g:secret' 0 {} > users; chmod 600 users; mosquitto_passwd -U users", size - 1);
    start_after(&script, &format!("{PASSWORDS}{config}"))
}

fn connect_together(broker: &Broker, size: usize) {
    let sockets: Vec<_> = (0..size).map(|_| broker.tcp()).collect();
    let start = |(n, socket)| Connect::v5("").login(&format!("u{n}"), "secret").start_on(socket);
    let mut clients: Vec<_> = sockets.into_iter().enumerate().map(start).collect();
    assert_eq!(
        clients.iter_mut().map(|client| client.recv().reason()).filter(|code| *code == 0).count(),
        size
    );
}

fn create_user(broker: &Broker, tenant: &str, user: &str) {
    sh(broker, &format!("echo {tenant}-pw | mast user create -t {tenant} {user}"));
}

#[test]
fn five_thousand_users_connect_together() {
    connect_together(&fleet(5000, ""), 5000);
}

#[test]
fn waiting_for_a_slow_hash_does_not_count_against_the_connect_timeout() {
    let script =
        r#"mosquitto_passwd -I 20000 -c -b one u secret; seq -f "u%g:$(cut -d: -f2 one)" 0 299 > users"#;
    connect_together(
        &start_after(script, &format!("{PASSWORDS}hash_parallel = 1\n[limits]\nconnect_timeout = '3s'")),
        300,
    );
}

#[test]
fn logins_wait_for_a_busy_authentication_server() {
    let allow = json!({ "result": "allow", "tenant": "default" });
    let server =
        Server::start(move |_| Response { after: Duration::from_millis(50), ..Response::ok(&allow) });
    let config = format!("[http_auth]\nurl = '{}'\nmax_requests = 1\ntimeout = '3s'", server.url("/"));
    connect_together(&Broker::with(&config), 80);
}

#[test]
fn a_device_with_a_wrong_password_does_not_lock_out_its_address() {
    let broker = fleet(21, "");
    for n in 1..=20 {
        assert!((0..5000).any(|attempt| login(&broker, "u0", &format!("wrong{attempt}")) == 0x9F));
        assert_eq!(login(&broker, &format!("u{n}"), "secret"), 0);
    }
}

#[test]
fn a_password_with_a_trailing_nul_is_refused() {
    let broker = fleet(1, "");
    assert_eq!([login(&broker, "u0", "secret\0"), login(&broker, "u0", "secret")], [0x86, 0]);
}

#[test]
fn an_unqualified_user_name_stays_with_its_first_tenant_and_qualified_names_reach_both() {
    let mut broker = fleet(1, "[tenant.acme]\n[tenant.zeta]");
    for (tenant, user) in [("zeta", "ann"), ("zeta", "acme:ann"), ("acme", "ann"), ("acme", "u0")] {
        create_user(&broker, tenant, user);
    }
    for _ in 0..2 {
        for (user, password) in
            [("ann", "zeta-pw"), ("zeta:ann", "zeta-pw"), ("u0", "secret"), ("acme:u0", "acme-pw")]
        {
            assert_eq!(login(&broker, user, password), 0, "{user}");
        }
        assert_eq!([login(&broker, "ann", "acme-pw"), login(&broker, "zeta:ann", "acme-pw")], [0x86; 2]);
        let _client = Connect::v5("c").login("acme:ann", "acme-pw").open(&broker);
        assert_eq!(Api::bootstrap(&broker).get("/api/v1/tenants/acme/sessions/c").ok()["user"], "ann");
        broker.restart();
    }
    sh(&broker, "mast user disable -t zeta ann");
    assert_eq!([login(&broker, "ann", "acme-pw"), login(&broker, "ann", "zeta-pw")], [0x86; 2]);
}

#[test]
fn one_tenants_users_and_guesses_do_not_affect_anothers_listener() {
    let broker = Broker::with(
        "[tenant.acme]\n[tenant.zeta]\n[limits]\nlogin_rate_per_user = 1\nlogin_rate_per_source = 1\n\
         [listener.main]\nbind = ['{ip}']\ntenant = 'acme'\n[listener.zeta]\nbind = ['{ip}']\nport = 1884\ntenant = 'zeta'",
    );
    // The hash is cheap, so that a slow machine too can exceed one guess per second.
    sh(
        &broker,
        r#"mosquitto_passwd -c -b one u pw; mast user create -t zeta ann --hash "$(cut -d: -f2 one)""#,
    );
    assert_eq!(login(&broker, "unchecked", "x"), 0, "acme has no users and accepts anonymous clients");
    create_user(&broker, "acme", "ann");
    let guess =
        |n| Connect::v5("").login("ann", &format!("x{n}")).attempt_on(mast_tests::ws::tcp(broker.at(1884)));
    assert!((0..200).any(|n| guess(n).1.reason() == 0x9F));
    assert_eq!(login(&broker, "ann", "acme-pw"), 0);
}

#[test]
fn a_stored_user_does_not_shadow_another_tenants_user_on_the_auth_server() {
    let server = Server::start(|_| Response::ok(json!({ "result": "allow", "tenant": "acme" })));
    let broker =
        Broker::with(&format!("[tenant.acme]\n[tenant.zeta]\n[http_auth]\nurl = '{}'", server.url("/")));
    create_user(&broker, "zeta", "ann");
    create_user(&broker, "acme", "bob");
    assert_eq!([login(&broker, "ann", "remote"), login(&broker, "bob", "remote")], [0, 0x86]);
}

#[test]
fn refused_logins_are_logged_and_listed_with_client_user_and_cause() {
    let broker = fleet(2, "[tenant_limits]\nconnections = 1");
    Connect::v5("pump-7").login("u0", "wrong").expect_refusal(&broker, 0x86);
    let _first = Connect::v5("first").login("u0", "secret").open(&broker);
    Connect::v5("pump-8").login("u1", "secret").expect_refusal(&broker, 0x97);
    let list = || sh(&broker, "mast logins refused -t default");
    broker.until("both refusals", || list().contains("pump-8"));
    for text in [list(), broker.log()] {
        assert_contains(
            &text,
            &["pump-7", "u0", "wrong password", "pump-8", "u1", "limit `connections` is reached"],
        );
    }
}

#[test]
fn a_reload_ends_anonymous_access_even_if_the_new_address_needs_a_restart() {
    let broker = Broker::start();
    broker.add_user("ann", "pw");
    broker.configure("[auth]\npassword_file = '{dir}/users'\n[listener.main]\nbind = ['{ip}']\nport = 1999");
    assert!(broker.reload());
    assert_ne!(Connect::v5("anonymous").attempt(&broker).1.reason(), 0);
    assert_eq!(login(&broker, "ann", "pw"), 0);
}
