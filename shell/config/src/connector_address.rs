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

/// Reads the query of a PostgreSQL URL.
fn uses_tls(query: Option<&str>) -> Result<bool, &'static str> {
    match query {
        None | Some("sslmode=disable") => Ok(false),
        Some("sslmode=require" | "sslmode=verify-full") => Ok(true),
        Some(_) => {
            Err("the only parameter of a PostgreSQL URL is sslmode, with disable, require or verify-full")
        }
    }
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
            ConnectorType::Postgres => uri.path().to_owned(),
            _ if path != "/" && !websocket && kind != ConnectorType::Http => {
                return Err("only HTTP, WebSocket and PostgreSQL URLs have a path");
            }
            _ => path,
        };
        let host = authority.host().trim_matches(['[', ']']).to_ascii_lowercase();
        Ok((kind, Address { host, port, tls, websocket, path }))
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
