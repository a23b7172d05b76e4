//! Helpers that place clients and shared subscription groups on specific shards.

use crate::shard_support::{Client, Node};
use mast_core::codec::Version;

impl Node {
    /// Connects a client on a shard other than `leader_shard`. Returns it with its client ID.
    pub fn connect_on_other_shard(&mut self, leader_shard: u16, expiry: u32) -> (Client, String) {
        (0..64)
            .map(|n| format!("member{n}"))
            .map(|id| (self.connect(Version::V5, &id, expiry), id))
            .find(|(member, _)| member.shard != leader_shard)
            .expect("a client on each shard")
    }

    /// Joins shared groups until one is led by `leader_shard`, and returns that group's topic filter.
    pub fn join_led_by(&mut self, member: Client, leader_shard: u16) -> String {
        let joins = |filter: &String| {
            self.subscribe(member, &format!("$share/g/{filter}"), 1);
            self.census()[usize::from(leader_shard)].groups > 0
        };
        (0..64).map(|n| n.to_string()).find(joins).expect("a group on each shard")
    }
}
