//! A backlog of 0.1.2 is written with the IDs, times and types that 0.1.2 wrote for it, so a repeat adds no row.

use super::fixture::{Fixture, Kind, Release};
use mast_tests::Api;
use mast_tests::http::{Response, Server};
use mast_tests::postgres::{PASSWORD, Postgres};
use std::collections::BTreeSet;

fn check_output(kind: Kind) {
    let fixture = Fixture::unpack_archive(Release::V0_1_2, kind, "connectors.tar.gz").launch();
    let api = Api::bootstrap(&fixture.broker);
    for connector in ["envelopes", "points"] {
        let target = Server::start(|_| Response::ok(""));
        api.run(&["connector", "set", connector, &format!("url={}", target.url("/"))]);
        let bodies =
            || BTreeSet::from_iter(target.seen().iter().map(|request| request.body.trim().to_owned()));
        fixture.broker.until(connector, || bodies().len() >= 3);
        assert_eq!(bodies(), fixture.read(connector).lines().map(str::to_owned).collect());
    }

    let database = Postgres::start();
    database.sql(&fixture.read("table.sql"));
    api.run(&[
        "connector",
        "set",
        "rows",
        &format!("url={}", database.url()),
        &format!("password={PASSWORD}"),
    ]);
    let rows = || database.sql("SELECT * FROM readings ORDER BY value");
    fixture.broker.until("the rows", || rows().lines().count() >= 3);
    assert_eq!(rows(), fixture.read("rows").trim());
}

#[test]
fn connectors_of_a_0_1_2_node_write_the_same_ids_and_types() {
    check_output(Kind::Single);
}

#[test]
fn cluster_connectors_of_0_1_2_write_the_same_ids_and_types() {
    check_output(Kind::Cluster);
}
