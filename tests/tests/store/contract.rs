//! The store contract on the embedded store: on real files, and on a simulated disk with and without clean shutdowns.

mod threads_on_real_files {
    use mast_tests::store::Threaded;
    mast_tests::contract_suite!(single_node: Threaded::start());
}

mod simulated_disk {
    use mast_tests::store::Inline;
    mast_tests::contract_suite!(single_node: Inline::start(true));
}

mod simulated_disk_killed_before_reopening {
    use mast_tests::store::Inline;
    mast_tests::contract_suite!(single_node: Inline::start(false));
}
