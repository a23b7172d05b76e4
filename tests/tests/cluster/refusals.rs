//! What nodes report about refused connections between them.

use crate::support::sh;
use mast_tests::Broker;
use mast_tests::broker::{binary, fresh_ip};
use mast_tests::certs::Authority;
use mast_tests::cluster::{core_config, member};
use mast_tests::net::Network;
use std::net::Ipv4Addr;

const OLD: &str = "the old secret of a test";
const NEW: &str = "the new secret of a test";

fn use_tls(node: &mut Broker, [ca, cert, key]: [&str; 3]) {
    for (name, text) in [("CA", ca), ("CERT", cert), ("KEY", key)] {
        let path = node.write(name, text);
        node.env(&format!("MAST__CLUSTER__TLS_{name}"), &path.to_string_lossy());
    }
}

#[track_caller]
fn assert_not_logged(node: &Broker, words: &[&str]) {
    let log = node.log();
    words.iter().for_each(|word| assert!(!log.contains(word), "{word}: {log}"));
}

#[test]
fn tls_on_only_one_core_node_is_named_on_both_sides() {
    let ip = fresh_ip();
    let [mut with_tls, mut plain] = [1, 2].map(|number| member(&core_config(number, 3, ip), ip));
    let authority = Authority::new("ca");
    let pair = authority.member_for_days(ip.into(), 100);
    use_tls(&mut with_tls, [&authority.pem, &pair.cert, &pair.key]);
    with_tls.spawn();
    plain.spawn();
    for (node, cause) in [(&plain, "uses TLS, but this node does not"), (&with_tls, "does not use TLS")] {
        node.until(cause, || node.http("/readyz").is_some_and(|(_, text)| text.contains(cause)));
        assert_not_logged(node, &["different secret"]);
    }
}

#[test]
fn the_first_step_of_a_rotation_is_not_reported() {
    let ip = fresh_ip();
    let mut cores = [1, 2, 3].map(|number| member(&core_config(number, 3, ip), ip));
    for core in &mut cores {
        core.env("MAST__CLUSTER__SECRET", OLD);
        core.env("MAST__NODE__LOG_LEVEL", "debug");
        core.spawn();
    }
    cores.iter_mut().for_each(Broker::wait_ready);
    cores[0].env("MAST__CLUSTER__SECRET", &format!("{OLD}\nalso: {NEW}"));
    cores[0].restart();
    for (core, refusal) in cores.iter().zip(["Authorization Violation", "authentication error"]) {
        core.until("a refused password", || core.log().contains(refusal));
        let log = core.log();
        assert!(log.lines().all(|line| !line.contains(refusal) || line.contains("DEBUG")), "{log}");
        assert_not_logged(core, &["different secret"]);
    }
}

/// Each certificate has only its node's name. The second and third node learn of each other from the first.
#[test]
fn as_root_a_discovered_core_node_is_dialled_by_its_name() {
    let _network = Network::new(0);
    let scratch = Broker::prepared();
    scratch.write("hosts", "127.0.0.1 localhost core1 core2 core3 core4\n");
    let (directory, mast) = (scratch.dir().display(), binary().display());
    let with_hosts = scratch.write(
        "with-hosts",
        &format!(
            "#!/bin/sh\nexec unshare -m sh -c 'mount --bind {directory}/hosts /etc/hosts && exec {mast} \"$@\"' sh \"$@\"\n"
        ),
    );
    let authorities = sh(
        &scratch,
        "chmod +x with-hosts
         for name in core1 core2 core3; do
             openssl req -x509 -newkey ed25519 -nodes -days 100 -subj /CN=$name -addext subjectAltName=DNS:$name \
                 -keyout $name.key -out $name.pem 2> /dev/null
         done; cat core?.pem",
    );
    let mut cores = [(1, [1, 2, 3]), (2, [1, 2, 4]), (3, [1, 3, 4])].map(|(number, listed)| {
        let routes = listed.map(|number| format!("core{number}:622{number}"));
        let config = core_config(number, 1, Ipv4Addr::LOCALHOST)
            .replace("cores = []", &format!("secret = '{OLD}'\ncores = {routes:?}"));
        let mut core = member(&config, Ipv4Addr::LOCALHOST);
        let [cert, key] = ["pem", "key"].map(|kind| sh(&scratch, &format!("cat core{number}.{kind}")));
        use_tls(&mut core, [&authorities, &cert, &key]);
        core.use_binary(&with_hosts);
        core.env("MAST__NODE__LOG_LEVEL", "debug");
        core.spawn();
        core
    });
    cores.iter_mut().for_each(Broker::wait_ready);
    cores[0].until("a route between the second and the third node", || {
        cores.iter().for_each(|core| assert_not_logged(core, &["rejects"]));
        cores[1].log().contains("created (core3:6223)") || cores[2].log().contains("created (core2:6222)")
    });
}
