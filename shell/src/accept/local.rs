//! An MQTT 5 connection from inside the process, for callers that the admin API has authenticated.

use super::Acceptor;
use crate::driver::mailbox::{Arrival, LastLook, Mail, Permit};
use crate::driver::socket::Socket;
use crate::driver::transport::Transport;
use bytes::{Bytes, BytesMut};
use mast_core::codec::{self, Connect};
use mast_core::codec::{Packet, Props, Version};
use mast_core::conn::handshake::Admission;
use mast_core::conn::handshake::shard_of;
use mast_core::identity::Identity;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

pub(crate) struct LocalClient {
    stream: tokio::net::UnixStream,
    received: BytesMut,
}

pub(crate) fn encode(packet: &Packet<'_>) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    packet.encode(Version::V5, &mut bytes).map_err(|error| io::Error::other(format!("{error:?}")))?;
    Ok(bytes)
}

pub(crate) fn decode(bytes: &[u8]) -> Option<Packet<'_>> {
    codec::decode(&codec::cut(bytes, u32::MAX).ok()??, Version::V5).ok()
}

impl LocalClient {
    /// Starts a clean session with a random client ID, so that it cannot take over a device's. CONNACK is the first packet.
    pub fn connect(acceptor: &Acceptor, identity: Identity, keep_alive: u16) -> io::Result<LocalClient> {
        let refused = |refusal: super::Refusal| io::Error::other(refusal.reason());
        let mut admitted = acceptor
            .admission
            .admit(&Arc::from("(admin)"), 0, None, Duration::from_micros(acceptor.clock.mono().0))
            .map_err(refused)?;
        admitted.known().map_err(refused)?;
        admitted.established();

        let client_id = &*format!("console-{:016x}", crate::entropy::entropy()?);
        let connect = Connect {
            version: Version::V5,
            bridge: false,
            clean_start: true,
            keep_alive,
            props: Props::EMPTY,
            client_id,
            will: None,
            username: None,
            password: None,
        };
        let connect = encode(&Packet::Connect(connect))?;
        let frame = codec::cut(&connect, u32::MAX).ok().flatten().ok_or(io::ErrorKind::InvalidData)?;
        let shard = shard_of(
            identity.tenant,
            client_id,
            acceptor.shards.len() as u16,
            acceptor.authenticator.is_spread(identity.tenant),
        );
        let admission = Box::new(Admission {
            identity,
            client_id: client_id.into(),
            assigned: true,
            version: Version::V5,
            connect: Bytes::copy_from_slice(frame.body),
            auth_method: None,
            auth_data: None,
            leftover: Vec::new(),
        });
        let (stream, other) = tokio::net::UnixStream::pair()?;
        acceptor.shards[usize::from(shard.0)].push(Mail::Arrival(Box::new(Arrival {
            socket: Socket::Unix(other.into_std()?),
            transport: Transport::default(),
            admission,
            unwritten: Vec::new(),
            peer: format!("admin API ({client_id})").into(),
            permit: Some(Permit(Box::new(admitted))),
            last_look: LastLook(Box::new(|_| true)),
        })));
        Ok(LocalClient { stream, received: BytesMut::new() })
    }

    pub async fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.write_all(bytes).await
    }

    /// The next packet. Cancelling this loses nothing.
    pub async fn receive(&mut self) -> io::Result<Bytes> {
        loop {
            if let Ok(Some(codec::Frame { total, .. })) = codec::cut(&self.received, u32::MAX) {
                return Ok(self.received.split_to(total).freeze());
            }
            self.received.reserve(16 << 10);
            if self.stream.read_buf(&mut self.received).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }
}
