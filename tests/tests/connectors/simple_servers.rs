//! Webhooks on servers such as Python's `HTTPServer`.

use mast_tests::Broker;
use mast_tests::broker::DEADLINE;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;

#[test]
fn a_server_that_serves_one_connection_at_a_time_receives_every_topic() {
    let server = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = server.local_addr().unwrap();
    let broker = Broker::with(&format!(
        "[tenant.default.connector.hook]\nurl = ['http://{address}/']\ntopics = ['#']\nformat = 'raw'\n"
    ));
    let (mut stream, _) = server.accept().unwrap();
    stream.set_read_timeout(Some(DEADLINE)).unwrap();
    let mut lines = BufReader::new(stream.try_clone().unwrap()).lines().map_while(Result::ok);
    let mut device = broker.client("device");
    for n in 1..=8 {
        device.publish(&n.to_string(), "payload\n", 1);
        assert!(lines.any(|line| line == "payload"), "topic {n} did not use the open connection");
        stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").unwrap();
        broker.until("the delivery", || broker.metric_sum("mast_connector_messages_total") >= f64::from(n));
    }
}
