//! The connection on which copies are published. On the session's own, their PUBACKs would wait behind the backlog.

use super::copies::Packets;
use crate::{Failure, Link, Target};
use bytes::{Buf, BytesMut};
use mast_core::codec::{self, Packet, Reason, Version};
use mast_core::connector::{CONNECTOR_PREFIX, Session};
use mast_core::origin::COPIES_SUFFIX;
use mast_net::listen::memory::MemorySocket;
use std::sync::Arc;

const READ_BYTES: usize = 4096;

enum Response {
    Connected { max_packet: u32, window: u16 },
    Acknowledged(Reason),
    Closed(Reason),
}

struct Reader {
    socket: Arc<MemorySocket>,
    input: BytesMut,
}

fn unexpected() -> Failure {
    Failure::new("unexpected packet from this broker")
}

impl Reader {
    async fn response(&mut self, target: &Target) -> Result<Response, Failure> {
        loop {
            if let Some(response) = self.parse()? {
                return Ok(response);
            }
            let read = async { Ok(self.socket.receive(&mut self.input, READ_BYTES).await) };
            if target.timed(read).await? == 0 {
                return Err(Failure::new("this broker closed the connection"));
            }
        }
    }

    fn parse(&mut self) -> Result<Option<Response>, Failure> {
        let Some(frame) = codec::cut(&self.input, u32::MAX).map_err(|_| unexpected())? else {
            return Ok(None);
        };
        let size = frame.total;
        let response = match codec::decode(&frame, Version::V5) {
            Ok(Packet::ConnAck(ack)) if ack.code.is_error() => Response::Closed(ack.code),
            Ok(Packet::ConnAck(ack)) => Response::Connected {
                max_packet: ack.props.maximum_packet_size().unwrap_or(u32::MAX),
                window: ack.props.receive_maximum().unwrap_or(u16::MAX),
            },
            Ok(Packet::PubAck(ack)) => Response::Acknowledged(ack.reason),
            Ok(Packet::Disconnect(packet)) => Response::Closed(packet.reason),
            _ => return Err(unexpected()),
        };
        self.input.advance(size);
        Ok(Some(response))
    }
}

/// The broker's response to a batch.
#[derive(Default)]
pub(super) struct Receipt {
    /// The reason of each PUBACK, in the order of the packets.
    pub acks: Vec<Reason>,
    /// Why the broker disconnected before it had acknowledged all.
    pub closed: Option<Reason>,
}

pub(super) struct Publisher {
    reader: Reader,
    writer: Arc<MemorySocket>,
    max_packet: usize,
    window: u16,
}

impl Publisher {
    pub async fn open(link: &Link, target: &Target) -> Result<Publisher, Failure> {
        let client_id = format!("{CONNECTOR_PREFIX}{}{COPIES_SUFFIX}", target.connector.name);
        let connect = Session::connect_packet(&client_id, 1, true);
        let writer = Arc::new(link.own_tenant().connect(&connect).map_err(Failure::new)?);
        let mut reader = Reader { socket: Arc::clone(&writer), input: BytesMut::new() };
        let response = reader.response(target).await?;
        match response {
            Response::Connected { max_packet, window } => {
                Ok(Publisher { reader, writer, max_packet: max_packet as usize, window })
            }
            Response::Closed(reason) => {
                Err(Failure::new(format!("this broker refused the connection: {reason}")))
            }
            Response::Acknowledged(_) => Err(unexpected()),
        }
    }

    pub const fn max_packet(&self) -> usize {
        self.max_packet
    }

    pub async fn send(&mut self, target: &Target, packets: &Packets) -> Result<Receipt, Failure> {
        let mut receipt = Receipt::default();
        let mut start = 0;
        while receipt.closed.is_none() && receipt.acks.len() < packets.ends().len() {
            let total = packets.ends().len().min(receipt.acks.len() + usize::from(self.window));
            let end = packets.ends()[total - 1];
            self.exchange(target, &packets.bytes()[start..end], total, &mut receipt).await?;
            start = end;
        }
        // In DISCONNECT, this reason is about the connection instead of a message.
        if receipt.closed == Some(Reason::NOT_AUTHORIZED) {
            return Err(Failure::new("this broker closed the connection: it is not authorized"));
        }
        Ok(receipt)
    }

    /// Writes packets, and reads until the receipt has `total` PUBACKs.
    /// The timeout applies to each response, because the tenant's rate limit can slow a batch down.
    async fn exchange(
        &mut self,
        target: &Target,
        bytes: &[u8],
        total: usize,
        receipt: &mut Receipt,
    ) -> Result<(), Failure> {
        let Publisher { reader, writer, .. } = self;
        let write = async {
            // The reader finds out why a write has failed.
            writer.send_all(bytes).await.unwrap_or_default();
            std::future::pending::<!>().await
        };
        let read = async {
            while receipt.closed.is_none() && receipt.acks.len() < total {
                match reader.response(target).await? {
                    Response::Acknowledged(reason) => receipt.acks.push(reason),
                    Response::Closed(reason) => receipt.closed = Some(reason),
                    Response::Connected { .. } => return Err(unexpected()),
                }
            }
            Ok::<(), Failure>(())
        };
        tokio::select! {
            result = read => result,
            never = write => match never {},
        }
    }
}
