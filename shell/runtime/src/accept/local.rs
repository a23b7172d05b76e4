//! An MQTT 5 connection from inside the process, for connectors and for callers that the admin API has authenticated.

use super::Acceptor;
use bytes::{Bytes, BytesMut};
use mast_core::codec::{self, Connect};
use mast_core::codec::{Packet, Props, Version};
use mast_core::conn::handshake::Admission;
use mast_core::conn::handshake::shard_of;
use mast_core::identity::{CONNECTOR_PREFIX, Identity};
use mast_mailbox::{Arrival, FinalCheck, Permit, ShardMessage};
use mast_net::listen::socket::Socket;
use mast_net::listen::transport::Transport;
use std::io;
use std::sync::Arc;

pub use mast_net::listen::memory::MemorySocket;

/// The most that a client reads ahead of the packet that it returns.
const READ_BYTES: usize = 16 << 10;

pub struct LocalClient {
    stream: MemorySocket,
    received: BytesMut,
}

pub fn encode(packet: &Packet<'_>) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    packet.encode(Version::V5, &mut bytes).map_err(|error| io::Error::other(format!("{error:?}")))?;
    Ok(bytes)
}

pub fn decode(bytes: &[u8]) -> Option<Packet<'_>> {
    codec::decode(&codec::cut(bytes, u32::MAX).ok()??, Version::V5).ok()
}

/// Hands a connection with this CONNECT to its shard. `source` names the caller in limits and logs. CONNACK is the first packet.
pub fn attach(
    acceptor: &Acceptor,
    identity: Identity,
    connect: &[u8],
    source: &str,
) -> io::Result<MemorySocket> {
    let permit = acceptor
        .admission
        .admit_internal(&Arc::from(format!("({source})")), identity.tenant)
        .map_err(|refusal| io::Error::other(refusal.reason()))?;
    let frame = codec::cut(connect, u32::MAX).ok().flatten().ok_or(io::ErrorKind::InvalidData)?;
    let Some(Packet::Connect(Connect { client_id, .. })) = decode(connect) else {
        return Err(io::ErrorKind::InvalidData.into());
    };
    let shard = shard_of(
        identity.tenant,
        client_id,
        acceptor.shards.len() as u16,
        acceptor.authenticator.is_spread(identity.tenant),
    );
    let admission = Box::new(Admission {
        identity,
        client_id: client_id.into(),
        assigned: !client_id.starts_with(CONNECTOR_PREFIX),
        version: Version::V5,
        connect: Bytes::copy_from_slice(frame.body),
        auth_method: None,
        auth_data: None,
        leftover: Vec::new(),
    });
    let (stream, other) = MemorySocket::pair();
    acceptor.shards[usize::from(shard.0)].push(ShardMessage::Arrival(Box::new(Arrival {
        socket: Socket::Other(Box::new(other)),
        transport: Transport::default(),
        admission,
        login_basis: None,
        unwritten: Vec::new(),
        peer: format!("{source} ({client_id})").into(),
        permit: Some(Permit(permit)),
        last_look: FinalCheck(Box::new(|_| true)),
    })));
    Ok(stream)
}

impl LocalClient {
    /// Starts a clean session with a random client ID, so that it cannot take over a device's. CONNACK is the first packet.
    pub fn connect(acceptor: &Acceptor, identity: Identity, keep_alive: u16) -> io::Result<LocalClient> {
        let connect = Connect {
            version: Version::V5,
            bridge: false,
            clean_start: true,
            keep_alive,
            props: Props::EMPTY,
            client_id: &format!("console-{:016x}", mast_base::entropy::entropy()?),
            will: None,
            username: None,
            password: None,
        };
        LocalClient::with(acceptor, identity, &encode(&Packet::Connect(connect))?, "admin API")
    }

    /// See [`attach`].
    pub fn with(
        acceptor: &Acceptor,
        identity: Identity,
        connect: &[u8],
        source: &str,
    ) -> io::Result<LocalClient> {
        Ok(LocalClient { stream: attach(acceptor, identity, connect, source)?, received: BytesMut::new() })
    }

    pub async fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.send_all(bytes).await
    }

    /// The next packet. Cancelling this loses nothing.
    pub async fn receive(&mut self) -> io::Result<Bytes> {
        loop {
            if let Ok(Some(codec::Frame { total, .. })) = codec::cut(&self.received, u32::MAX) {
                return Ok(self.received.split_to(total).freeze());
            }
            if self.received.is_empty() {
                self.received = BytesMut::new();
            }
            if self.stream.receive(&mut self.received, READ_BYTES).await == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }
}
