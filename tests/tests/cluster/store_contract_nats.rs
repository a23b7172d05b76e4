//! The contract of the store port, on JetStream: with one server, with three that replicate, and with the model.

mod one_server {
    use mast_tests::store::shared::{Nodes, Relative};
    mast_tests::shared_contract_suite!(Relative::start(1), Nodes::on(1));
}

mod three_servers {
    use mast_tests::store::shared::{Nodes, Relative};
    mast_tests::shared_contract_suite!(Relative::start(3), Nodes::on(3));
}

mod modelled {
    use mast_tests::nats::MODEL;
    use mast_tests::store::shared::{Nodes, Relative};
    mast_tests::shared_contract_suite!(Relative::start(MODEL), Nodes::on(MODEL));
}
