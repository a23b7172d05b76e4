//! The URLs of connectors.

use super::connector::ConnectorType;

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

/// Checks the query of a PostgreSQL URL, and returns whether it requires TLS.
fn uses_tls(query: Option<&str>) -> Result<bool, &'static str> {
    let mut tls = None;
    let mut binding = None;
    for parameter in query.unwrap_or_default().split_terminator('&') {
        let is_repeated = match parameter.split_once('=') {
            Some(("sslmode", "disable" | "allow" | "prefer")) => tls.replace(false).is_some(),
            Some(("sslmode", "require" | "verify-ca" | "verify-full")) => tls.replace(true).is_some(),
            Some(("sslmode", _)) => {
                return Err("sslmode is disable, allow, prefer, require, verify-ca or verify-full");
            }
            Some(("channel_binding", value @ ("disable" | "prefer" | "require"))) => {
                binding.replace(value).is_some()
            }
            Some(("channel_binding", _)) => return Err("channel_binding is disable, prefer or require"),
            _ => return Err("the only parameters of a PostgreSQL URL are sslmode and channel_binding"),
        };
        if is_repeated {
            return Err("a parameter is set twice");
        }
    }
    Ok(tls.unwrap_or(false))
}

impl Address {
    pub(super) fn parse(url: &str) -> Result<(ConnectorType, Address), &'static str> {
        const EXPECTED: &str = "expected a URL with the scheme mqtt, mqtts, ws, wss, http, https, kafka, kafkas, nats, natss or postgres";
        let uri: hyper::Uri = url.trim().parse().map_err(|_| EXPECTED)?;
        let scheme = uri.scheme_str().unwrap_or_default().to_ascii_lowercase();
        let (kind, tls, port) = match &*scheme {
            "mqtt" => (ConnectorType::Mqtt, false, 1883),
            "mqtts" => (ConnectorType::Mqtt, true, 8883),
            "ws" => (ConnectorType::Mqtt, false, 80),
            "wss" => (ConnectorType::Mqtt, true, 443),
            "http" => (ConnectorType::Http, false, 80),
            "https" => (ConnectorType::Http, true, 443),
            "kafka" => (ConnectorType::Kafka, false, 9092),
            "kafkas" => (ConnectorType::Kafka, true, 9093),
            "nats" => (ConnectorType::Nats, false, 4222),
            "natss" => (ConnectorType::Nats, true, 4222),
            "postgres" | "postgresql" => (ConnectorType::Postgres, uses_tls(uri.query())?, 5432),
            _ => return Err(EXPECTED),
        };
        let authority = uri.authority().filter(|authority| !authority.host().is_empty()).ok_or(EXPECTED)?;
        if authority.as_str().contains('@') {
            return Err("put credentials in username and password, not in the URL");
        }
        let port = match &authority.as_str()[authority.host().len()..] {
            "" => port,
            _ => authority.port_u16().filter(|port| *port != 0).ok_or("the port must be 1 to 65535")?,
        };
        let websocket = scheme.starts_with("ws");
        let path =
            [uri.path(), if uri.query().is_some() { "?" } else { "" }, uri.query().unwrap_or_default()]
                .concat();
        let path = match kind {
            ConnectorType::Postgres if uri.path().len() < 2 => {
                return Err("name the database, as in postgres://HOST/DATABASE");
            }
            ConnectorType::Postgres => path,
            _ if path != "/" && !websocket && kind != ConnectorType::Http => {
                return Err("only HTTP, WebSocket and PostgreSQL URLs have a path");
            }
            _ => path,
        };
        let host = authority.host().trim_matches(['[', ']']).to_ascii_lowercase();
        Ok((kind, Address { host, port, tls, websocket, path }))
    }

    /// The value of a query parameter, as written.
    #[doc(hidden)]
    pub fn parameter(&self, name: &str) -> Option<&str> {
        self.path.split_once('?')?.1.split('&').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
    }

    /// The value of an HTTP request's `Host` header.
    #[doc(hidden)]
    pub fn host_header(&self) -> String {
        let authority = self.authority();
        authority.strip_suffix(if self.tls { ":443" } else { ":80" }).unwrap_or(&authority).to_owned()
    }

    /// The host and port.
    pub fn authority(&self) -> String {
        if self.host.contains(':') {
            format!("[{}]:{}", self.host, self.port)
        } else {
            format!("{}:{}", self.host, self.port)
        }
    }
}
