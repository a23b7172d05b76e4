//! The store contract on the cluster store: on one nats-server, on three that replicate, and on the JetStream model.
//! Format 1 runs it too, because its released API must keep working.

mod one_server {
    use mast_tests::store::relative::Relative;
    use mast_tests::store::shared::{Format::Partitioned, Nodes};
    mast_tests::contract_suite!(partitioned: Relative::start(Partitioned, 1), Nodes::on(Partitioned, 1));
}

mod three_servers {
    use mast_tests::store::relative::Relative;
    use mast_tests::store::shared::{Format::Partitioned, Nodes};
    mast_tests::contract_suite!(partitioned: Relative::start(Partitioned, 3), Nodes::on(Partitioned, 3));
}

mod model {
    use mast_tests::nats::MODEL;
    use mast_tests::store::relative::Relative;
    use mast_tests::store::shared::{Format::Partitioned, Nodes};
    mast_tests::contract_suite!(partitioned: Relative::start(Partitioned, MODEL), Nodes::on(Partitioned, MODEL));
}

mod format1_on_the_model {
    use mast_tests::nats::MODEL;
    use mast_tests::store::relative::Relative;
    use mast_tests::store::shared::{Format, Nodes};
    mast_tests::contract_suite!(format1: Relative::start(Format::One, MODEL), Nodes::on(Format::One, MODEL));
}
