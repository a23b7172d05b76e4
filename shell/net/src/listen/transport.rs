//! The layers between the socket and MQTT: any of TLS, WebSocket and a mount point. They perform no I/O and only transform bytes,
//! so a connection can change threads between any two calls.

use crate::listen::mount_point::MountPoint;
use crate::listen::revocation::TrackedCertificate;
use crate::listen::ws_codec::{CloseCode, WsCodec, WsState, wrap, write_close};
use rustls::ServerConnection;
use std::io::{self, Read, Write};

/// The layers of a connection.
#[derive(Debug, Default)]
pub struct Transport {
    tls: Option<Box<ServerConnection>>,
    ws: Option<Box<WsCodec>>,
    mount: Option<Box<MountPoint>>,
    /// The status code for the WebSocket Close frame.
    ws_end: CloseCode,
    /// Travels with the TLS session from the acceptor to the shard.
    certificate: Option<Box<TrackedCertificate>>,
}

/// The state of the connection after some input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flow {
    /// The connection stays open.
    Open,
    /// The peer closed TLS or WebSocket cleanly.
    Closed,
}

impl Transport {
    /// A transport with these layers.
    #[must_use]
    pub fn new(tls: Option<Box<ServerConnection>>, ws: Option<Box<WsCodec>>) -> Transport {
        Transport { tls, ws, mount: None, ws_end: CloseCode::Normal, certificate: None }
    }

    pub fn with_certificate(self, certificate: Option<TrackedCertificate>) -> Transport {
        Transport { certificate: certificate.map(Box::new), ..self }
    }

    pub fn take_certificate(&mut self) -> Option<Box<TrackedCertificate>> {
        self.certificate.take()
    }

    /// True if socket bytes are MQTT bytes.
    #[must_use]
    pub const fn is_plain(&self) -> bool {
        self.tls.is_none() && self.ws.is_none() && self.mount.is_none()
    }

    /// The TLS session, for its handshake and the client's certificate.
    pub fn tls(&mut self) -> Option<&mut ServerConnection> {
        self.tls.as_deref_mut()
    }

    /// Adds the WebSocket layer, after its upgrade.
    pub fn set_ws(&mut self, codec: WsCodec) {
        self.ws = Some(Box::new(codec));
    }

    /// Adds a mount point, before the first packet. `mqtt` holds the bytes that have already been decoded.
    pub fn set_mount_point(&mut self, prefix: &str, mqtt: &mut Vec<u8>) -> io::Result<()> {
        self.mount.insert(Box::new(MountPoint::new(prefix))).receive(&std::mem::take(mqtt), mqtt)
    }

    /// Decodes bytes from the socket. MQTT bytes are appended to `mqtt`, and the responses of TLS and WebSocket to `out`.
    ///
    /// # Errors
    /// A layer's protocol error. Send `out`, then close.
    pub fn receive(&mut self, raw: &[u8], mqtt: &mut Vec<u8>, out: &mut Vec<u8>) -> io::Result<Flow> {
        let start = mqtt.len();
        let flow = self.decode(raw, mqtt, out);
        if let Some(mount) = &mut self.mount {
            mount.receive(&mqtt.split_off(start), mqtt)?;
        }
        flow
    }

    fn decode(&mut self, mut raw: &[u8], mqtt: &mut Vec<u8>, out: &mut Vec<u8>) -> io::Result<Flow> {
        let Some(tls) = &mut self.tls else {
            return Transport::unframe(&mut self.ws, &mut self.ws_end, raw, mqtt, out);
        };
        let mut flow = Flow::Open;
        let mut plain = Vec::new();
        // Check for plaintext before reading, because the handshake may have left some.
        loop {
            let state = tls.process_new_packets();
            while tls.wants_write() {
                tls.write_tls(out)?;
            }
            let state = state.map_err(|e| io::Error::new(io::ErrorKind::InvalidData, e))?;
            let from = plain.len();
            plain.resize(from + state.plaintext_bytes_to_read(), 0);
            if plain.len() > from {
                tls.reader().read_exact(&mut plain[from..])?;
            }
            if state.peer_has_closed() {
                flow = Flow::Closed;
            }
            if raw.is_empty() || tls.read_tls(&mut raw)? == 0 {
                break;
            }
        }
        if !plain.is_empty() {
            let mut control = Vec::new();
            let unframed = Transport::unframe(&mut self.ws, &mut self.ws_end, &plain, mqtt, &mut control);
            self.seal(&control, out)?;
            if unframed? == Flow::Closed {
                flow = Flow::Closed;
            }
        }
        Ok(flow)
    }

    fn unframe(
        ws: &mut Option<Box<WsCodec>>,
        end: &mut CloseCode,
        plain: &[u8],
        mqtt: &mut Vec<u8>,
        out: &mut Vec<u8>,
    ) -> io::Result<Flow> {
        let Some(codec) = ws else {
            mqtt.extend_from_slice(plain);
            return Ok(Flow::Open);
        };
        match codec.decode(plain, mqtt, out) {
            Ok(WsState::Open) => Ok(Flow::Open),
            Ok(WsState::Closed) => Ok(Flow::Closed),
            Err(violation) => {
                *end = violation.code;
                Err(io::Error::new(io::ErrorKind::InvalidData, violation))
            }
        }
    }

    /// Encodes MQTT bytes for the socket, and appends them to `out`.
    ///
    /// # Errors
    /// The TLS session cannot encrypt more data.
    pub fn send(&mut self, mqtt: &[u8], out: &mut Vec<u8>) -> io::Result<()> {
        let (framed, mut unmounted);
        let mut mqtt = mqtt;
        if let Some(mount) = &mut self.mount {
            unmounted = Vec::with_capacity(mqtt.len());
            mount.send(mqtt, &mut unmounted)?;
            mqtt = &unmounted;
        }
        let plain = if let Some(ws) = &self.ws {
            if ws.is_closed() {
                // RFC 6455, 5.5.1: no data after the Close frame.
                return Ok(());
            }
            let mut frame = Vec::with_capacity(mqtt.len() + 10);
            wrap(mqtt, &mut frame);
            framed = frame;
            &framed
        } else {
            mqtt
        };
        self.seal(plain, out)
    }

    /// Encrypts bytes without WebSocket framing. Without TLS they are copied unchanged.
    ///
    /// # Errors
    /// The TLS session cannot encrypt more data.
    pub fn seal(&mut self, plain: &[u8], out: &mut Vec<u8>) -> io::Result<()> {
        let Some(tls) = &mut self.tls else {
            out.extend_from_slice(plain);
            return Ok(());
        };
        let mut rest = plain;
        while !rest.is_empty() {
            let n = tls.writer().write(rest)?;
            rest = &rest[n..];
            while tls.wants_write() {
                tls.write_tls(out)?;
            }
        }
        Ok(())
    }

    /// Appends the WebSocket Close frame and the TLS close_notify to `out`.
    ///
    /// # Errors
    /// The TLS session cannot encrypt more data.
    pub fn close(&mut self, out: &mut Vec<u8>) -> io::Result<()> {
        // If the client closed first, its Close frame has already been answered.
        if self.ws.as_ref().is_some_and(|ws| !ws.is_closed()) {
            let mut frame = Vec::new();
            write_close(&mut frame, self.ws_end as u16);
            self.seal(&frame, out)?;
        }
        if let Some(tls) = &mut self.tls {
            tls.send_close_notify();
            while tls.wants_write() {
                tls.write_tls(out)?;
            }
        }
        Ok(())
    }
}
