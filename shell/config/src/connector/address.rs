//! The URLs of connectors.

use super::types::{ConnectorType, INVALID_URL};
use hyper::Uri;

/// One address of a target.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    /// A name, or an IP address without brackets.
    pub host: String,
    pub port: u16,
    pub tls: bool,
    pub websocket: bool,
    /// The path, including the query.
    pub path: String,
}

pub(super) fn parse_url(url: &str) -> Result<Uri, &'static str> {
    url.parse::<Uri>().ok().filter(|uri| uri.scheme().is_some()).ok_or(INVALID_URL)
}

impl Address {
    pub(crate) fn parse(url: &str) -> Result<(ConnectorType, Address), &'static str> {
        let url = url.trim();
        let scheme = url.split(':').next().unwrap_or_default().to_ascii_lowercase();
        for &kind in ConnectorType::ALL {
            let definition = kind.definition();
            let find = |scheme: &str| definition.schemes.iter().copied().find(|(name, _)| *name == scheme);
            if let Some((_, port)) = find(&scheme) {
                let tls = scheme.strip_suffix('s').and_then(find).is_some();
                return Ok((kind, (definition.address)(url, port, tls)?));
            }
        }
        Err(INVALID_URL)
    }

    pub(super) fn with_path(url: &str, default_port: u16, tls: bool) -> Result<Address, &'static str> {
        let uri = parse_url(url)?;
        let authority =
            uri.authority().filter(|authority| !authority.host().is_empty()).ok_or(INVALID_URL)?;
        if authority.as_str().contains('@') {
            return Err("put credentials in username and password, not in the URL");
        }
        let port = match &authority.as_str()[authority.host().len()..] {
            "" => default_port,
            _ => authority.port_u16().filter(|port| *port != 0).ok_or("the port must be 1 to 65535")?,
        };
        let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
        let host = authority.host().trim_matches(['[', ']']).to_ascii_lowercase();
        Ok(Address { host, port, tls, websocket: false, path: format!("{}{query}", uri.path()) })
    }

    pub(super) fn without_path(url: &str, default_port: u16, tls: bool) -> Result<Address, &'static str> {
        let address = Address::with_path(url, default_port, tls)?;
        if address.path == "/" {
            Ok(address)
        } else {
            Err("only HTTP, WebSocket and PostgreSQL URLs have a path")
        }
    }

    /// The value of a query parameter, as written.
    pub fn parameter(&self, name: &str) -> Option<&str> {
        self.path.split_once('?')?.1.split('&').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
    }

    /// The value of an HTTP request's `Host` header.
    pub fn host_header(&self) -> String {
        let authority = self.authority();
        authority.strip_suffix(if self.tls { ":443" } else { ":80" }).unwrap_or(&authority).to_owned()
    }

    /// The host and port. A local connector has no port.
    pub fn authority(&self) -> String {
        if self.port == 0 {
            self.host.clone()
        } else if self.host.contains(':') {
            format!("[{}]:{}", self.host, self.port)
        } else {
            format!("{}:{}", self.host, self.port)
        }
    }
}
