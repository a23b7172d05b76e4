//! Certificates and CRLs made by openssl, and clients that use them.

use crate::support::{sh, start_after};
use mast_tests::broker::DEADLINE;
use mast_tests::certs::{self, Pair};
use mast_tests::client::Event;
use mast_tests::{Api, Broker, Client, Connect, ws};
use rustls::ClientConfig;
use serde_json::Value;
use std::io::Write;
use std::sync::Arc;

/// Shell functions. Each writes `NAME.pem` and `NAME.key`, except `crl`, which prints.
///
/// - `root NAME CN`, `intermediate NAME CA SERIAL [CN]`, `leaf NAME CA SERIAL [EXTENSION]`; serials are two hex digits.
/// - `crl CA NUMBER YEAR [SERIAL...]`. The number `-` gives version 1. `EXT` adds extensions, and `NEXT` is the year of expiry.
const FUNCTIONS: &str = r#"
    key='-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes'
    root() { openssl req -x509 $key -keyout $1.key -out $1.pem -subj /CN=$2; }
    issue() {
        openssl req $key -keyout $1.key -subj /CN=$4 |
            openssl x509 -req -CA $2.pem -CAkey $2.key -set_serial 0x$3 -out $1.pem -extfile <(printf "$5")
    }
    intermediate() { issue $1 $2 $3 ${4:-$1} 'basicConstraints=critical,CA:TRUE\nkeyUsage=keyCertSign,cRLSign'; }
    leaf() { issue $1 $2 $3 $1 "basicConstraints=CA:FALSE\n$4"; }
    crl() {
        { for serial in "${@:4}"; do printf 'R\t491231000000Z\t200101000000Z\t%s\tunknown\t/CN=x\n' $serial; done; } > index
        echo $2 > number
        {
            printf '[ca]\ndefault_ca=own\n[own]\ndatabase=index\ndefault_md=sha256\nunique_subject=no\n'
            [ $2 = - ] || printf "crlnumber=number\ncrl_extensions=ext\n[ext]\nauthorityKeyIdentifier=keyid\n$EXT\n"
        } > ca.cnf
        openssl ca -config ca.cnf -gencrl -cert $1.pem -keyfile $1.key \
            -crl_lastupdate ${3}0101000000Z -crl_nextupdate ${NEXT:-2099}0101000000Z 2>crl.log || cat crl.log >&2
    }
"#;

/// The CA `ca`, its server certificate, and the clients `ann` and `bob` with the serials 0A and 0B.
const BASE: &str =
    "root ca ca; leaf server ca 01 subjectAltName=DNS:localhost; leaf ann ca 0A; leaf bob ca 0B";

/// Starts a broker after `script` has added to the base files.
pub fn start(script: &str, config: &str) -> Broker {
    start_after(&format!("{FUNCTIONS}{BASE}\n{script}"), config)
}

/// Runs a script that can use the shell functions.
#[track_caller]
pub fn run(broker: &Broker, script: &str) -> String {
    sh(broker, &format!("{FUNCTIONS}{script}"))
}

pub fn read(broker: &Broker, file: &str) -> String {
    std::fs::read_to_string(broker.dir().join(file)).expect(file)
}

/// A client with the certificate `name`, or with none if that is empty. It resumes its TLS sessions.
pub fn identity(broker: &Broker, name: &str) -> Arc<ClientConfig> {
    let file = |extension| read(broker, &format!("{name}.{extension}"));
    let pair = (!name.is_empty()).then(|| Pair { cert: file("pem"), key: file("key") });
    certs::client_config(&read(broker, "ca.pem"), pair.as_ref())
}

pub fn tls(broker: &Broker, identity: &Arc<ClientConfig>) -> certs::TlsStream {
    certs::connect(identity, ws::tcp(broker.at(8883)))
}

/// Connects to port 8883 with the certificate and client ID `name`.
pub fn connect(broker: &Broker, name: &str) -> Client {
    Connect::v5(name).open_on(tls(broker, &identity(broker, name)))
}

pub fn accepts_identity(broker: &Broker, identity: &Arc<ClientConfig>) -> bool {
    let (mut stream, connect) = (tls(broker, identity), Connect::v5(""));
    stream.write_all(&connect.bytes()).and_then(|()| stream.flush()).is_ok()
        && matches!(
            Client::on(stream, mast_core::codec::Version::V5).read(DEADLINE),
            Event::Packet(connack) if connack.reason() == 0
        )
}

/// Returns those of the space-separated certificate names that can connect. `nobody` has no certificate.
pub fn accepted(broker: &Broker, names: &str) -> String {
    let accepts =
        |name: &&str| accepts_identity(broker, &identity(broker, name.trim_start_matches("nobody")));
    Vec::from_iter(names.split(' ').filter(accepts)).join(" ")
}

pub fn alarms(broker: &Broker, kind: &str) -> Vec<Value> {
    let all = Api::bootstrap(broker).get("/api/v1/alarms").ok();
    all["items"].as_array().expect("alarms").iter().filter(|alarm| alarm["kind"] == kind).cloned().collect()
}
