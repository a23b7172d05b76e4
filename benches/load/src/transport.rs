//! TLS and WebSocket between the MQTT byte stream and the socket. Plain TCP bypasses this module.

use std::io::{self, BufRead, Write};
use std::sync::Arc;

use rustls::client::Resumption;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore};

use crate::options::Options;
use crate::report::Failure;
use crate::sys::Socket;
use crate::websocket::WebSocket;

/// The transport settings shared by all connections.
pub struct Transport {
    tls: Option<Arc<ClientConfig>>,
    websocket_path: Option<String>,
}

impl Transport {
    pub fn new(options: &Options) -> Result<Self, Failure> {
        let load = |path: &str| tls_config(path).map_err(|cause| Failure::Ca { path: path.into(), cause });
        Ok(Self {
            tls: options.text("ca").filter(|_| options.flag("tls")).map(load).transpose()?,
            websocket_path: options.flag("ws").then(|| options.text("ws-path").unwrap_or("/mqtt").into()),
        })
    }

    /// The layers of a new connection, or `None` for plain TCP.
    pub fn layers(&self, port: u16) -> io::Result<Option<Box<Layers>>> {
        if self.tls.is_none() && self.websocket_path.is_none() {
            return Ok(None);
        }
        let mut layers = Box::<Layers>::default();
        if let Some(config) = &self.tls {
            let name = ServerName::try_from("localhost").map_err(io::Error::other)?;
            let mut tls = ClientConnection::new(config.clone(), name).map_err(io::Error::other)?;
            // The engine already limits how much it queues per connection.
            tls.set_buffer_limit(None);
            layers.tls = Some(tls);
        }
        if let Some(path) = &self.websocket_path {
            layers.websocket = Some(WebSocket::new(port, path, &mut layers.cleartext));
        }
        Ok(Some(layers))
    }
}

fn tls_config(ca_path: &str) -> io::Result<Arc<ClientConfig>> {
    let mut roots = RootCertStore::empty();
    for certificate in CertificateDer::pem_file_iter(ca_path).map_err(io::Error::other)? {
        roots.add(certificate.map_err(io::Error::other)?).map_err(io::Error::other)?;
    }
    if roots.is_empty() {
        return Err(io::Error::other("it contains no PEM certificate"));
    }
    let mut config =
        ClientConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
            .with_safe_default_protocol_versions()
            .map_err(io::Error::other)?
            .with_root_certificates(roots)
            .with_no_client_auth();
    config.resumption = Resumption::disabled();
    Ok(Arc::new(config))
}

/// The TLS and WebSocket state of one connection.
#[derive(Default)]
pub struct Layers {
    tls: Option<ClientConnection>,
    websocket: Option<WebSocket>,
    /// Outgoing bytes after framing and before encryption.
    cleartext: Vec<u8>,
    /// Outgoing bytes that are ready for the socket.
    wire: Vec<u8>,
    written: usize,
}

impl Layers {
    /// Sends handshake data and as much of `mqtt` as the handshakes allow.
    ///
    /// `mqtt` is left alone while the socket is full, so its length shows the backpressure.
    pub fn send(&mut self, socket: &Socket, mqtt: &mut Vec<u8>) -> io::Result<()> {
        socket.send_all(&mut self.wire, &mut self.written)?;
        match &mut self.websocket {
            None => self.cleartext.append(mqtt),
            Some(websocket) if websocket.is_upgraded() && !mqtt.is_empty() => {
                websocket.encode(mqtt, &mut self.cleartext);
                mqtt.clear();
            }
            Some(_) => {}
        }
        match &mut self.tls {
            None => std::mem::swap(&mut self.wire, &mut self.cleartext),
            Some(tls) => {
                tls.writer().write_all(&self.cleartext)?;
                self.cleartext.clear();
                while tls.wants_write() {
                    tls.write_tls(&mut self.wire)?;
                }
            }
        }
        socket.send_all(&mut self.wire, &mut self.written)
    }

    /// Appends the MQTT bytes in `input` to `mqtt`. Call [`Self::send`] afterwards to continue the handshakes.
    pub fn decode(&mut self, mut input: &[u8], mqtt: &mut Vec<u8>) -> io::Result<()> {
        let mut unframe = |bytes: &[u8]| match &mut self.websocket {
            Some(websocket) => websocket.decode(bytes, mqtt, &mut self.cleartext),
            None => mqtt.write_all(bytes),
        };
        let Some(tls) = &mut self.tls else { return unframe(input) };
        // Reads nothing after close_notify.
        while !input.is_empty() && tls.read_tls(&mut input)? > 0 {
            tls.process_new_packets().map_err(io::Error::other)?;
            let mut reader = tls.reader();
            while let Ok(bytes @ [_, ..]) = reader.fill_buf() {
                unframe(bytes)?;
                let length = bytes.len();
                reader.consume(length);
            }
        }
        Ok(())
    }

    pub fn is_flushed(&self) -> bool {
        self.wire.is_empty()
    }
}
