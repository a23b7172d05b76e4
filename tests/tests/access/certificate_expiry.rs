//! What operators learn about certificates that expire.

use crate::access::pki::{self, accepted, alarms, connect};
use crate::support::{assert_contains, sh};
use mast_tests::Broker;

const MUTUAL: &str = "[listener.main]\nbind = ['{ip}']\nport = 8883\nsecure = true\n\
                      [tls]\ncert = '{dir}/server.pem'\nkey = '{dir}/server.key'\nusername_from = 'cn'\nclient_ca = '{dir}/ca.pem'\n";

/// Issues a certificate again, `age` days ago.
fn reissue(broker: &Broker, name: &str, age: u32, days: u32) {
    sh(broker, &format!(
        "openssl req -new -key {name}.key -subj /CN={name} |
         LD_PRELOAD='/usr/$LIB/faketime/libfaketimeMT.so.1' FAKETIME=-{age}d openssl x509 -req -CA ca.pem -CAkey ca.key \
             -days {days} -extfile <(echo subjectAltName=DNS:localhost) -out {name}.pem"
    ));
}

#[test]
fn the_alarm_follows_the_lifetime_of_the_server_certificate() {
    let broker = pki::start("", MUTUAL);
    for (age, days, count) in [(0, 6, 0), (5, 6, 1), (20, 45, 0), (35, 45, 1), (330, 365, 0), (340, 365, 1)] {
        reissue(&broker, "server", age, days);
        assert!(broker.reload());
        assert_eq!(alarms(&broker, "certificate").len(), count, "day {age} of {days}");
    }
}

#[test]
fn the_certificate_of_a_tenants_host_name_has_an_alarm_and_a_metric() {
    let broker = pki::start("", "");
    let set = "mast identity set host name=localhost cert=@server.pem key=@server.key";
    sh(&broker, &format!("{set}; mast host approve localhost -t default"));
    assert!(alarms(&broker, "certificate").is_empty());
    let metric = "mast_certificate_expiry_timestamp_seconds{tenant=\"default\",listener=\"(host)\"}";
    for age in [35, 40] {
        let former = broker.metric(metric);
        reissue(&broker, "server", age, 45);
        sh(&broker, set);
        let raised = alarms(&broker, "certificate");
        assert_eq!(raised.len(), 1, "day {age}");
        assert_eq!(raised[0]["tenant"], "default");
        assert_eq!(raised[0]["critical"], false);
        assert!(broker.metric(metric) < former);
    }
}

#[test]
fn a_client_certificate_is_named_before_and_after_it_expires() {
    let broker = pki::start("", MUTUAL);
    reissue(&broker, "ann", 0, 5);
    reissue(&broker, "bob", 0, 365);
    let clients = ["ann", "bob"].map(|name| connect(&broker, name));
    let list = sh(&broker, "mast certificates");
    assert!(list.contains("CN=ann") && !list.contains("bob"), "{list}");
    assert_contains(
        &sh(&broker, "mast session show ann; mast device ann"),
        &["connection.expires: 2", "certificate.expires: 2"],
    );
    for client in clients {
        client.disconnect();
    }
    reissue(&broker, "ann", 9, 5);
    assert_eq!(accepted(&broker, "ann"), "");
    broker.until("the log line", || broker.log().contains("CN=ann"));
    assert_contains(&sh(&broker, "mast logins refused"), &["CN=ann"]);
    assert_contains(
        &sh(&broker, "mast device ann"),
        &["Its last login was refused: certificate: it has expired"],
    );
}
