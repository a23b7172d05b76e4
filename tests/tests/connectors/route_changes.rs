//! What becomes of a backlog when its connector's routes change.

use crate::support::*;
use mast_tests::http::{Response, Server};
use mast_tests::{Api, Broker};

#[test]
fn a_narrowed_route_counts_each_dropped_message_of_a_large_fleet() {
    let server =
        Server::start(|request| Response::with(if request.line.contains("/up") { 200 } else { 503 }, ""));
    let broker = Broker::with("");
    let api = Api::bootstrap(&broker);
    let url = |path| format!("url={}", server.url(path));
    api.run(&["connector", "create", "hook", &url("/down"), "topics=m/#", "batch=100"]);
    publish_many(&mut broker.client("fleet"), 4000, |n, id| publish(&format!("m/{}/{n}", n % 2), id, "x"));
    api.run(&["connector", "set", "hook", &url("/up"), "topics=m/0/#"]);
    let view = || api.get("/api/v1/tenants/default/connectors/hook").ok();
    broker.until("an empty backlog", || view()["backlog"] == 0);
    assert_eq!(view()["dropped"], 2000);
}
