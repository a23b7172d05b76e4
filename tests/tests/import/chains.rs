//! Both imports serve the intermediate certificate that the other broker took from its CA file.

use super::{cases, emqx};
use crate::support::{assert_contains, sh};
use mast_tests::Broker;

const CERTIFICATES: &str = "new='openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes'
    $new -keyout root.key -out root.pem -subj /CN=root
    $new -keyout chain.key -out chain.pem -subj /CN=intermediate -CA root.pem -CAkey root.key
    $new -keyout key.pem -out cert.pem -subj /CN=server -CA chain.pem -CAkey chain.key \
        -addext subjectAltName=IP:$HOST -addext basicConstraints=CA:FALSE";

fn assert_trusted(broker: &Broker) {
    sh(broker, "mast pub -h $HOST -p 25103 --cafile root.pem -q 1 -m x -t a");
}

#[test]
fn an_intermediate_in_mosquittos_cafile_is_served() {
    for (script, note) in
        [("true", "serves a copy"), ("cat cert.pem chain.pem > fullchain.pem", "fullchain.pem")]
    {
        let mut broker = Broker::prepared();
        let options = r"listener 25103 $HOST\nallow_anonymous true\ncertfile $PWD/cert.pem\nkeyfile $PWD/key.pem\ncafile $PWD/chain.pem\n";
        sh(
            &broker,
            &format!("{CERTIFICATES}; {script}; mkdir case; printf \"{options}\" > case/mosquitto.conf"),
        );
        assert_contains(&cases::import_and_start(&mut broker, 0), &[note]);
        assert_trusted(&broker);
    }
}

#[test]
fn an_intermediate_in_emqxs_cacertfile_is_served() {
    let mut broker = emqx::prepare("", "{allow, all}.");
    let listener = r#"listeners.ssl.default {bind = "%s:25103", ssl_options {
        keyfile = "etc/key.pem", certfile = "etc/cert.pem", cacertfile = "etc/cas.pem"}}"#;
    sh(
        &broker,
        &format!("{CERTIFICATES}; cat root.pem chain.pem > cas.pem; printf '{listener}' $HOST >> emqx.conf"),
    );
    assert_contains(&emqx::import_and_start(&mut broker, "--etc .", 0), &["serves a copy"]);
    assert_trusted(&broker);
}
