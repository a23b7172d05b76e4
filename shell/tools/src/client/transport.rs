//! The byte streams of the command line clients: TCP, TLS, unix socket, and WebSocket over any of them.

use mast_base::user_file::pki::Pem;
use mast_net::listen::outbound::Io;
use std::{path::Path, sync::Arc};

use rustls::{ClientConfig, RootCertStore, pki_types::ServerName};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_rustls::TlsConnector;

use super::{
    ClientError,
    args::{ClientArgs, Target},
};
use mast_net::listen::outbound::{self, HostCheck};
use mast_net::listen::ws_codec::{WsCodec, WsState, wrap_masked};

/// The paths of the CA bundle on common operating systems.
const OS_CA_BUNDLES: [&str; 3] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/cert.pem"];

/// A stream of MQTT bytes.
pub struct Transport {
    io: Box<dyn Io>,
    ws: Option<Ws>,
}

struct Ws {
    codec: WsCodec,
    buffer: Vec<u8>,
    closed: bool,
}

impl Transport {
    /// Connects, and completes the TLS and WebSocket handshakes.
    pub async fn connect(args: &ClientArgs, target: &Target) -> Result<Self, ClientError> {
        let address = format!("{}:{}", target.host, target.port);
        let mut io: Box<dyn Io> = if let Some(path) = &args.unix {
            let socket = tokio::net::UnixStream::connect(path).await;
            Box::new(socket.map_err(|e| ClientError::new(format!("{}: {e}", path.display())))?)
        } else {
            let socket = tokio::net::TcpStream::connect((target.host.as_str(), target.port)).await;
            let socket = socket.map_err(|e| ClientError::new(format!("{address}: {e}")))?;
            socket.set_nodelay(true).map_err(|e| ClientError::new(format!("{address}: {e}")))?;
            Box::new(socket)
        };
        if target.tls {
            let name = ServerName::try_from(target.host.clone())
                .map_err(|_| ClientError::new(format!("{} is not a valid host name for TLS", target.host)))?;
            let connector = TlsConnector::from(Arc::new(tls_config(args)?));
            let tls = connector.connect(name, io).await;
            io = Box::new(tls.map_err(|e| ClientError::new(format!("{address}: TLS: {e}")))?);
        }
        if args.ws {
            let subprotocol =
                if args.protocol.version() == mast_core::codec::Version::V31 { "mqttv3.1" } else { "mqtt" };
            let rest =
                outbound::upgrade(&mut io, &address, &args.ws_path, subprotocol).await.map_err(|error| {
                    let body =
                        if let outbound::UpgradeError::Refused { body, .. } = &error { body } else { "" };
                    ClientError::new(format!("{address}: WebSocket: {error} {body}").trim_end())
                })?;
            let mut ws = Ws { codec: WsCodec::client(u64::MAX >> 1), buffer: Vec::new(), closed: false };
            ws.buffer = rest;
            return Ok(Self { io, ws: Some(ws) });
        }
        Ok(Self { io, ws: None })
    }

    /// Appends received bytes to `out` and returns their number, or 0 if the peer closed. Dropping the future loses
    /// nothing.
    pub async fn read(&mut self, out: &mut Vec<u8>) -> std::io::Result<usize> {
        let Some(ws) = &mut self.ws else { return self.io.read_buf(out).await };
        loop {
            if ws.closed {
                return Ok(0);
            }
            if ws.buffer.is_empty() && self.io.read_buf(&mut ws.buffer).await? == 0 {
                return Ok(0);
            }
            let before = out.len();
            let mut response = Vec::new();
            let state = ws.codec.decode(&ws.buffer, out, &mut response);
            ws.buffer.clear();
            ws.closed = state != Ok(WsState::Open);
            if !response.is_empty() {
                self.io.write_all(&response).await?;
                self.io.flush().await?;
            }
            state.map_err(std::io::Error::other)?;
            if out.len() > before {
                return Ok(out.len() - before);
            }
        }
    }

    /// Sends all of `bytes`.
    pub async fn write(&mut self, bytes: &[u8]) -> std::io::Result<()> {
        if self.ws.is_some() {
            let mut mask = [0; 4];
            ::aws_lc_rs::rand::fill(&mut mask).map_err(std::io::Error::other)?;
            let mut framed = Vec::with_capacity(bytes.len() + 14);
            wrap_masked(bytes, mask, &mut framed);
            self.io.write_all(&framed).await?;
        } else {
            self.io.write_all(bytes).await?;
        }
        self.io.flush().await
    }

    /// Shuts the stream down cleanly.
    pub async fn close(mut self) -> std::io::Result<()> {
        self.io.shutdown().await
    }
}

fn tls_config(args: &ClientArgs) -> Result<ClientConfig, ClientError> {
    let failed = |e: &dyn std::fmt::Display| ClientError::new(format!("TLS: {e}"));
    let mut roots = RootCertStore::empty();
    match &args.cafile {
        Some(path) => add_authorities(&mut roots, path)?,
        None => {
            let path = OS_CA_BUNDLES.iter().map(Path::new).find(|p| p.exists());
            let path =
                path.ok_or_else(|| ClientError::new("no system CA certificates found: use --cafile"))?;
            add_authorities(&mut roots, path)?;
        }
    }
    let identity = match (&args.cert, &args.key) {
        (Some(cert), Some(key)) => {
            let in_file =
                |path: &Path, e: &dyn std::fmt::Display| ClientError::new(format!("{}: {e}", path.display()));
            let certs = Pem::read(cert).and_then(Pem::certificates).map_err(|e| in_file(cert, &e))?;
            Some((certs, Pem::read(key).and_then(Pem::private_key).map_err(|e| in_file(key, &e))?))
        }
        (_, _) => None,
    };
    let check = if args.insecure { HostCheck::Off } else { HostCheck::Dialled };
    let mut config = outbound::tls_config(roots, check, identity).map_err(|e| failed(&e))?;
    config.alpn_protocols = args.tls_alpn.iter().map(|p| p.clone().into_bytes()).collect();
    Ok(config)
}

fn add_authorities(roots: &mut RootCertStore, path: &Path) -> Result<(), ClientError> {
    let in_file = |e: &dyn std::fmt::Display| ClientError::new(format!("{}: {e}", path.display()));
    let certs = Pem::read(path).and_then(Pem::certificates).map_err(|e| in_file(&e))?;
    // A system bundle may contain certificates that cannot be parsed. They are skipped.
    let (added, _) = roots.add_parsable_certificates(certs);
    if added == 0 { Err(in_file(&"there is no certificate in this file")) } else { Ok(()) }
}
