//! Adding and removing tenants while the shards are running.

use crate::shard_support::{Client, Node};
use mast_core::codec::Version;
use mast_core::ids::TenantId;
use mast_core::settings::Settings;
use mast_core::tenant::registry::Registry;

/// Applies a new tenant registry on all shards.
fn set_registry(node: &mut Node, registry: Registry) {
    node.tenancy.registry = registry;
    node.reconfigure(node.settings.clone());
}

fn connect_as(node: &mut Node, tenant: TenantId, id: &str) -> Client {
    node.tenant = tenant;
    node.connect(Version::V5, id, 100)
}

#[test]
fn a_tenant_added_at_runtime_has_isolated_topics_on_every_shard() {
    let mut node = Node::new(3, Settings::default());
    let old = connect_as(&mut node, TenantId(0), "old");
    node.subscribe(old, "#", 1);
    let registry = node.tenancy.registry.with_placed("late", true).expect("a valid tenant name");
    let late = registry.id("late").expect("late");
    set_registry(&mut node, registry);
    let clients: Vec<Client> = (0..9).map(|n| connect_as(&mut node, late, &format!("c{n}"))).collect();
    assert!((0..3).all(|shard| clients.iter().any(|c| c.shard == shard)), "clients on every shard");
    for client in &clients {
        node.subscribe(*client, "a/#", 1);
    }
    let publisher = connect_as(&mut node, late, "publisher");
    node.publish(publisher, "a/b", b"x", 1);
    for client in &clients {
        assert_eq!(node.messages(*client), ["x"], "{client:?}");
    }
    assert!(node.messages(old).is_empty());
}

#[test]
fn a_removed_tenant_refuses_clients_and_starts_empty_when_recreated() {
    let mut node = Node::new(2, Settings::default());
    let both = node.tenancy.registry.with("b").expect("a valid tenant name");
    set_registry(&mut node, both);
    let publisher = connect_as(&mut node, TenantId(1), "p");
    node.publish_with(publisher, 0x33, "kept", b"old");
    node.drop_socket(publisher);
    let without = node.tenancy.registry.without(TenantId(1));
    set_registry(&mut node, without.clone());
    let refused = node.try_connect(Version::V5, "p", 0);
    assert!(!node.is_open(refused));
    set_registry(&mut node, without.with("b").expect("a valid tenant name"));
    let client = connect_as(&mut node, TenantId(2), "p");
    node.subscribe(client, "#", 1);
    assert!(node.messages(client).is_empty(), "nothing retained is left");
}
