//! A context for the unit tests of components.

use crate::cluster::ClusterConfig;
use crate::codec::Version;
use crate::config::{ShardConfig, ShardIdentity};
use crate::conn::Conn;
use crate::context::Context;
use crate::identity::Claims;
use crate::ids::{ConnId, NodeId, SessionId, SessionUid, TenantId};
use crate::message::{Message, MessageParts, QoS};
use crate::peer::PeerMsg;
use crate::session::{Login, Session};
use crate::store::position::Seq;
use crate::tenant::Tenancy;
use crate::tenant::mount::Mount;
use crate::tenant::registry::Registry;
use crate::time::{Mono, Now, Wall};
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

pub const TENANT: TenantId = TenantId(0);

/// The restored home shard of one tenant, on a node with `shards` shards.
pub fn context(shards: u16) -> Context {
    context_in(None, shards)
}

/// The only shard of a cluster's edge.
pub fn edge_context() -> Context {
    context_in(Some(ClusterConfig { node: NodeId(1), lease_ms: 4000, grace_ms: 10_000 }), 1)
}

fn context_in(cluster: Option<ClusterConfig>, shards: u16) -> Context {
    let tenancy = Tenancy {
        registry: Registry::placed(&[("acme", true)]).expect("a valid name"),
        ..Tenancy::default()
    };
    let shard = crate::conn::handshake::shard_of(TENANT, "", shards, false);
    let identity = ShardIdentity { shard, shards, seed: 1, interest_seed: 1, cluster };
    let config = ShardConfig { tenancy, ..ShardConfig::default() };
    let mut cx = Context::new(identity, config, Now { mono: Mono(1), wall: Wall(1) });
    cx.restoring = false;
    cx.restoring_shards.clear();
    cx
}

/// Adds a persistent, stored session with an online connection.
pub fn connect(cx: &mut Context, client: &str) -> SessionId {
    let id = ConnId { idx: cx.clients.conns.len() as u32, generation: 0 };
    let mut session =
        Session::new(Mount::new(TENANT), SessionUid(u64::from(id.idx) + 1), client.into(), None);
    session.attach(Login {
        conn: id,
        arrival: Seq(0),
        previous_epoch: 0,
        expiry_secs: 60,
        window: u16::MAX,
        claims: Claims::default(),
        permissions: None,
        will: None,
    });
    session.stored_mut().confirm_revision(Some(Seq(1)));
    let (idx, generation) = cx.clients.sessions.insert(session);
    let session = SessionId { idx, generation };
    let mut conn = Conn::new(id, Version::V5, Mount::new(TENANT), cx.clients.now);
    conn.bind(session);
    conn.go_online();
    cx.clients.conns.push(Some(Box::new(conn)));
    session
}

pub fn message(topic: &str) -> Arc<Message> {
    Message::new(&MessageParts {
        tenant: TENANT,
        qos: QoS::AtLeastOnce,
        retain: false,
        expires: None,
        publisher: SessionUid(0),
        topic,
        props: &[],
        payload: b"x",
    })
}

/// Takes the messages that the shard has sent to itself.
pub fn sent(cx: &mut Context) -> Vec<PeerMsg> {
    cx.own_messages.drain(..).collect()
}
