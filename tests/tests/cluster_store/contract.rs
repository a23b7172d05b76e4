//! The store contract on the cluster store: on one nats-server, on three that replicate, and on the JetStream model.

mod one_server {
    use mast_tests::store::relative::Relative;
    use mast_tests::store::shared::Nodes;
    mast_tests::contract_suite!(partitioned: Relative::start(1), Nodes::on(1));
}

mod three_servers {
    use mast_tests::store::relative::Relative;
    use mast_tests::store::shared::Nodes;
    mast_tests::contract_suite!(partitioned: Relative::start(3), Nodes::on(3));
}

mod model {
    use mast_tests::nats::MODEL;
    use mast_tests::store::relative::Relative;
    use mast_tests::store::shared::Nodes;
    mast_tests::contract_suite!(partitioned: Relative::start(MODEL), Nodes::on(MODEL));
}
