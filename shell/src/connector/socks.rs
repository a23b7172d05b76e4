//! A SOCKS5 relay on loopback. The Kafka client connects to whichever brokers the cluster advertises, and a proxy is
//! its only hook for checking those addresses.

use super::{Failure, Reach};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

/// A client has one connection per broker and partition leader.
const MAX_CONNECTIONS: usize = 1024;

/// Relays connections to permitted destinations until it is dropped.
pub(super) struct Relay {
    address: SocketAddr,
    failure: Arc<Mutex<Option<Failure>>>,
    _task: JoinSet<()>,
}

impl Relay {
    pub async fn start(reach: Reach) -> io::Result<Relay> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let (address, failure) = (listener.local_addr()?, Arc::default());
        let report = Arc::clone(&failure);
        let accept = async move {
            let mut connections = JoinSet::new();
            while let Ok((client, _)) = listener.accept().await {
                while connections.try_join_next().is_some() {}
                if connections.len() < MAX_CONNECTIONS {
                    connections.spawn(relay(client, reach.clone(), Arc::clone(&report)));
                }
            }
        };
        Ok(Relay { address, failure, _task: JoinSet::from_iter([accept]) })
    }

    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Why the latest connection failed. The Kafka client itself sees only a closed socket.
    pub fn take_failure(&self) -> Option<Failure> {
        self.failure.lock().unwrap_or_else(PoisonError::into_inner).take()
    }
}

async fn read_length_prefixed(client: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; client.read_u8().await?.into()];
    client.read_exact(&mut bytes).await.map(|_| bytes)
}

async fn relay(mut client: TcpStream, reach: Reach, report: Arc<Mutex<Option<Failure>>>) -> io::Result<()> {
    client.set_nodelay(true)?;
    client.read_u8().await?;
    read_length_prefixed(&mut client).await?;
    client.write_all(&[5, 0]).await?;
    // Version 5, CONNECT, reserved, and a host name: the only form that the client sends.
    if client.read_u32().await? != 0x0501_0003 {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let host = String::from_utf8_lossy(&read_length_prefixed(&mut client).await?).to_ascii_lowercase();
    let port = client.read_u16().await?;
    match reach.connect(&host, port).await {
        Ok(mut broker) => {
            client.write_all(&[5, 0, 0, 1, 0, 0, 0, 0, 0, 0]).await?;
            tokio::io::copy_bidirectional_with_sizes(&mut client, &mut broker, 64 << 10, 8 << 10)
                .await
                .map(drop)
        }
        Err(failure) => {
            *report.lock().unwrap_or_else(PoisonError::into_inner) =
                Some(Failure::new(format!("broker {host}:{port}: {failure}")));
            Ok(())
        }
    }
}
