//! The server side of the WebSocket upgrade (RFC 6455), without I/O. [`super::ws_codec`] handles the frames.
//!
//! No extension is ever negotiated. MQTT over WebSocket is a byte stream in binary frames: packets may be split
//! over frames anywhere, and a frame may hold several [MQTT-6.0.0-2].

use aws_lc_rs::digest;
use base64::{Engine, engine::general_purpose::STANDARD};

use mast_config::WsSettings;
use std::net::IpAddr;

/// Waits for a complete upgrade request. Each byte is scanned once, however the request is split.
#[derive(Debug, Default)]
pub struct Handshake {
    scanned: usize,
}

/// The result of parsing the bytes received so far.
#[derive(Debug, PartialEq, Eq)]
pub enum Upgrade {
    /// More bytes are needed.
    Incomplete,
    /// Send `response`; WebSocket frames begin after `length` bytes. A page of a foreign site must log in, or any site could use
    /// the anonymous access of its visitors' machines.
    Accepted { length: usize, response: Vec<u8>, subprotocol: &'static str, is_foreign_page: bool },
    /// Send `response` and close. `reason` is for the log.
    Refused { response: Vec<u8>, reason: &'static str },
}

/// The subprotocols, in order of preference: a client that offers `mqtt` always gets it [MQTT-6.0.0-4].
/// The last three are for clients that were written for EMQX.
const SUBPROTOCOLS: [&str; 5] = ["mqtt", "mqttv3.1", "mqtt-v5", "mqtt-v3.1.1", "mqtt-v3"];
/// Appended to the client's key before it is hashed (RFC 6455, 1.3).
const ACCEPT_SUFFIX: &[u8] = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11";
pub(super) const MAX_HEADERS: usize = 64;

impl Handshake {
    /// Parses `received`, which holds all bytes since the connection started.
    pub fn advance(&mut self, received: &[u8], settings: &WsSettings, max_header: usize) -> Upgrade {
        // The terminating blank line may span the previous and the new bytes.
        let from = self.scanned.saturating_sub(3);
        let end = received.get(from..).and_then(|new| new.windows(4).position(|w| w == b"\r\n\r\n"));
        self.scanned = received.len();
        match end.map(|at| from + at + 4) {
            Some(length) if length <= max_header => check_request(&received[..length], settings),
            None if received.len() < max_header => Upgrade::Incomplete,
            Some(_) | None => refuse("431 Request Header Fields Too Large", "request header too long", ""),
        }
    }
}

/// The headers that the upgrade depends on.
#[derive(Default)]
struct Request<'a> {
    upgrade: bool,
    connection: bool,
    version: Option<&'a str>,
    key: Option<&'a str>,
    origin: Option<&'a str>,
    host: Option<&'a str>,
    subprotocol: Option<&'static str>,
}

fn check_request(bytes: &[u8], settings: &WsSettings) -> Upgrade {
    let mut headers = [httparse::EMPTY_HEADER; MAX_HEADERS];
    let mut parsed = httparse::Request::new(&mut headers);
    match parsed.parse(bytes) {
        // httparse also accepts a lone LF as a line ending, and would then end the request earlier than `advance` did.
        Ok(httparse::Status::Complete(length)) if length == bytes.len() => {}
        Ok(httparse::Status::Complete(_) | httparse::Status::Partial) | Err(_) => {
            return refuse("400 Bad Request", "malformed HTTP request", "");
        }
    }
    let path = parsed.path.unwrap_or("").split(['?', '#']).next().unwrap_or("");
    if !settings.path.is_empty() && path.trim_end_matches('/') != settings.path.trim_end_matches('/') {
        return refuse("404 Not Found", "no WebSocket endpoint at this path", "");
    }
    if parsed.method != Some("GET") || parsed.version != Some(1) {
        return refuse("405 Method Not Allowed", "not GET with HTTP/1.1", "Allow: GET\r\n");
    }
    let Some(request) = collect(parsed.headers) else {
        return refuse("400 Bad Request", "a header is not text, or appears twice", "");
    };
    if !request.upgrade || !request.connection {
        return refuse("426 Upgrade Required", "no WebSocket upgrade", "Upgrade: websocket\r\n");
    }
    if request.version != Some("13") {
        return refuse("426 Upgrade Required", "unknown WebSocket version", "Sec-WebSocket-Version: 13\r\n");
    }
    let Some(key) = request.key.filter(|k| STANDARD.decode(k).is_ok_and(|d| d.len() == 16)) else {
        return refuse("400 Bad Request", "bad Sec-WebSocket-Key", "");
    };
    if !origin_allowed(&request, &settings.origins) {
        return refuse("403 Forbidden", "origin not allowed", "");
    }
    let Some(subprotocol) = request.subprotocol else {
        return refuse("400 Bad Request", "the client does not offer subprotocol mqtt [MQTT-6.0.0-3]", "");
    };
    let accept = accept_value(key);
    let response = format!(
        "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
         Sec-WebSocket-Accept: {accept}\r\nSec-WebSocket-Protocol: {subprotocol}\r\n\r\n"
    );
    let is_foreign_page =
        settings.origins.is_empty() && request.origin.is_some_and(|origin| !is_local(origin, request.host));
    Upgrade::Accepted { length: bytes.len(), response: response.into_bytes(), subprotocol, is_foreign_page }
}

fn collect<'a>(headers: &[httparse::Header<'a>]) -> Option<Request<'a>> {
    let mut request = Request::default();
    let tokens =
        |value: &'a str, wanted: &str| value.split(',').any(|t| t.trim().eq_ignore_ascii_case(wanted));
    for header in headers {
        let name = header.name.to_ascii_lowercase();
        let slot = match name.as_str() {
            "upgrade" | "connection" | "sec-websocket-protocol" => None,
            "sec-websocket-version" => Some(&mut request.version),
            "sec-websocket-key" => Some(&mut request.key),
            "origin" => Some(&mut request.origin),
            "host" => Some(&mut request.host),
            _ => continue,
        };
        let value = std::str::from_utf8(header.value).ok()?.trim();
        match (slot, name.as_str()) {
            (Some(slot), _) if slot.is_some() => return None,
            (Some(slot), _) => *slot = Some(value),
            (None, "upgrade") => request.upgrade |= tokens(value, "websocket"),
            (None, "connection") => request.connection |= tokens(value, "upgrade"),
            (None, _) => {
                let offered = |name: &str| value.split(',').any(|t| t.trim().eq_ignore_ascii_case(name));
                let best =
                    request.subprotocol.into_iter().chain(SUBPROTOCOLS.into_iter().filter(|s| offered(s)));
                request.subprotocol = best.min_by_key(|name| SUBPROTOCOLS.iter().position(|s| s == name));
            }
        }
    }
    Some(request)
}

/// Browsers always send an Origin header. A request without one is from another kind of client, and is allowed.
fn origin_allowed(request: &Request<'_>, allowed: &[String]) -> bool {
    let Some(origin) = request.origin.filter(|_| !allowed.is_empty()) else { return true };
    let host_of = |origin: &str| origin.split_once("://").map(|(_, host)| host.to_ascii_lowercase());
    allowed.iter().any(|a| match a.as_str() {
        "*" => true,
        "same" => request.host.is_some_and(|h| host_of(origin) == Some(h.to_ascii_lowercase())),
        other => other.trim_end_matches('/').eq_ignore_ascii_case(origin),
    })
}

/// Whether a page comes from the browser's machine, or from the IP address that the request is sent to. The request's host name
/// proves nothing, because a site can make its own name resolve to any address.
fn is_local(origin: &str, host: Option<&str>) -> bool {
    let Some((_, authority)) = origin.split_once("://") else { return false };
    let name = without_port(authority).to_ascii_lowercase();
    match name.parse::<IpAddr>() {
        Ok(address) => {
            address.is_loopback() || host.is_some_and(|host| without_port(host).parse() == Ok(address))
        }
        Err(_) => name == "localhost" || name.ends_with(".localhost"),
    }
}

/// Also removes the brackets of an IPv6 address.
fn without_port(authority: &str) -> &str {
    let parts = match authority.strip_prefix('[') {
        Some(rest) => rest.split_once(']'),
        None => authority.split_once(':'),
    };
    parts.map_or(authority, |(name, _)| name)
}

/// The Sec-WebSocket-Accept header for a key. The protocol requires SHA-1; no secret depends on it.
pub fn accept_value(key: &str) -> String {
    let mut context = digest::Context::new(&digest::SHA1_FOR_LEGACY_USE_ONLY);
    context.update(key.as_bytes());
    context.update(ACCEPT_SUFFIX);
    STANDARD.encode(context.finish().as_ref())
}

fn refuse(status: &str, reason: &'static str, extra: &str) -> Upgrade {
    let response = format!(
        "HTTP/1.1 {status}\r\n{extra}Content-Type: text/plain\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{reason}\n",
        reason.len() + 1
    );
    Upgrade::Refused { response: response.into_bytes(), reason }
}
