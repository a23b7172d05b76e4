//! Listeners created through the API in a cluster: every edge opens them, and a change on one edge applies on the
//! others without closing the listener.

use mast_tests::Broker;
use mast_tests::certs::{Authority, client_config, connect};
use mast_tests::cluster::Cluster;
use serde_json::{Value, json};
use std::net::TcpStream;

const PORT: u16 = 8883;

/// Returns whether a client that trusts only this CA completes the TLS handshake.
fn handshake_succeeds(edge: &Broker, authority: &Authority) -> bool {
    let Ok(tcp) = TcpStream::connect(edge.at(PORT)) else { return false };
    let mut stream = connect(&client_config(&authority.pem, None), tcp);
    stream.conn.complete_io(&mut stream.sock).is_ok()
}

#[test]
fn as_root_a_listener_changes_at_all_edges_and_stays_open() {
    // Each edge has its own network namespace, so both can bind the same address.
    let cluster = Cluster::in_network();
    let (apis, edges) = (cluster.apis(), &cluster.edges);
    let [first, second, third] = ["first", "second", "third"].map(Authority::new);
    let tls = |authority: &Authority| {
        let pair = authority.server_of(&[]);
        json!({ "cert_pem": pair.cert, "key_pem": pair.key })
    };
    let listener = |tls: Value| json!({ "name": "secure", "kind": "mqtt", "bind": ["0.0.0.0"], "port": PORT, "allow_anonymous": true, "tls": tls });
    let opened = || edges[1].log().matches("listening (created through the API)").count();

    apis[0].post("/api/v1/listeners", &listener(tls(&first))).ok();
    edges[1].until("the listener at the other edge", || handshake_succeeds(&edges[1], &first));
    apis[0].put("/api/v1/listeners/secure/certificate", &tls(&second)).ok();
    edges[1].until("the new certificate at the other edge", || handshake_succeeds(&edges[1], &second));
    let chain = json!({ "authenticators": ["password"] });
    apis[0].put("/api/v1/listeners/secure/authenticators", &chain).ok();
    edges[1].until("the new chain at the other edge", || {
        let all = apis[1].get("/api/v1/listeners").ok();
        let secure = all["items"].as_array().and_then(|all| all.iter().find(|l| l["name"] == "secure"));
        secure.is_some_and(|secure| secure["authenticators"] == json!(["password"]))
    });
    assert!(handshake_succeeds(&edges[1], &second), "{}", edges[1].log());
    assert_eq!(opened(), 1, "{}", edges[1].log());

    // Recreate the listener with the same name and address.
    apis[0].delete("/api/v1/listeners/secure").ok();
    apis[0].post("/api/v1/listeners", &listener(tls(&third))).ok();
    edges[1].until("the next listener at the other edge", || handshake_succeeds(&edges[1], &third));
}
