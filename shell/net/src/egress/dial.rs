//! Opens TCP and TLS connections, within the destinations that a client may reach.

use super::reach::{Reach, ReachError};
use crate::https_proxy::Proxy;
use mast_config::connector::Address;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, RootCertStore};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;

/// Load balancers drop idle connections silently, that of Event Hubs after 240 seconds.
const KEEPALIVE: Duration = Duration::from_secs(60);

/// Why a TCP connection could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum DialError {
    #[error(transparent)]
    Reach(#[from] ReachError),
    #[error("the destination has no address")]
    NoAddress,
    #[error("{0}")]
    Proxy(String),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Opens a TCP connection with keepalive. With `use_proxy`, a TLS address is reached through the proxy in `HTTPS_PROXY`,
/// if that applies to it.
pub async fn connect(reach: &Reach, address: &Address, use_proxy: bool) -> Result<TcpStream, DialError> {
    let proxy = if address.tls && use_proxy { Proxy::of(&address.authority()) } else { None };
    let stream = match proxy {
        None => {
            let permitted = reach.resolve(&address.host, address.port).await?;
            connect_directly(&permitted).await?
        }
        Some(proxy) => {
            let stream = tunnel(&proxy, reach, address).await?;
            stream.set_nodelay(true)?;
            stream
        }
    };
    let keepalive = socket2::TcpKeepalive::new().with_time(KEEPALIVE);
    socket2::SockRef::from(&stream).set_tcp_keepalive(&keepalive)?;
    Ok(stream)
}

/// Connects to the first address that accepts. The addresses must come from [`Reach::resolve`].
pub(crate) async fn connect_directly(permitted: &[SocketAddr]) -> io::Result<TcpStream> {
    let stream = TcpStream::connect(permitted).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

async fn tunnel(proxy: &Proxy, reach: &Reach, address: &Address) -> Result<TcpStream, DialError> {
    if *reach == Reach::Anywhere {
        return proxy.tunnel(&address.authority()).await.map_err(DialError::Proxy);
    }
    // The proxy could resolve the name to another address than the one that was checked.
    let mut last_error = DialError::NoAddress;
    for permitted in reach.resolve(&address.host, address.port).await? {
        match proxy.tunnel(&permitted.to_string()).await {
            Ok(stream) => return Ok(stream),
            Err(error) => last_error = DialError::Proxy(error),
        }
    }
    Err(last_error)
}

/// Performs the TLS handshake with the server `name`.
pub async fn start_tls(
    config: Arc<ClientConfig>,
    name: ServerName<'static>,
    stream: TcpStream,
) -> io::Result<TlsStream<TcpStream>> {
    tokio_rustls::TlsConnector::from(config).connect(name, stream).await
}

/// The system's CAs. The result is empty if it has none.
pub fn system_roots() -> RootCertStore {
    let mut roots = RootCertStore::empty();
    // System certificate stores often contain unparsable certificates; skip those.
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    roots
}
