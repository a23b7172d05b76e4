//! The example in docs/embedding.md.

mod my_client {
    pub fn connect(addr: std::net::SocketAddr) -> std::thread::Result<()> {
        std::panic::catch_unwind(|| crate::deliver_a_message(addr))
    }
}

#[test]
fn my_client_connects() {
    let broker = mast::Broker::start().unwrap();
    my_client::connect(broker.addr()).unwrap();
}

#[test]
fn this_file_has_the_guides_example_as_written() {
    let (_, rest) = include_str!("../../docs/embedding.md").split_once("```rust\n").expect("an example");
    let (example, rest) = rest.split_once("```").expect("the example's end");
    assert!(include_str!("guide.rs").contains(example), "copy the example here");
    assert!(!rest.contains("```rust"), "the guide has a second example");
}
