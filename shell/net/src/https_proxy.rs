//! Tunnels TLS connections through the HTTP proxy in `HTTPS_PROXY`, except to the hosts in `NO_PROXY`.

use hyper_util::client::proxy::matcher::{Intercept, Matcher};
use std::sync::LazyLock;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const MAX_RESPONSE_BYTES: usize = 16 << 10;

/// Stands in for an invalid URL, so that `NO_PROXY` still applies. It is never contacted.
const PLACEHOLDER: &str = "http://proxy.invalid";

struct Environment {
    matcher: Matcher,
    /// The matcher would ignore the URL, and connections would bypass the proxy.
    is_invalid: bool,
}

static ENVIRONMENT: LazyLock<Environment> = LazyLock::new(|| {
    let first = |names: [&str; 2]| {
        names
            .iter()
            .filter_map(|name| Some(std::env::var(name).ok()?.trim().to_owned()))
            .find(|value| !value.is_empty())
    };
    let [proxy, exceptions] = [["HTTPS_PROXY", "https_proxy"], ["NO_PROXY", "no_proxy"]].map(first);
    // The matcher does not apply `*` to IP addresses.
    let is_off = exceptions.iter().flat_map(|list| list.split(',')).any(|entry| entry.trim() == "*");
    let url = if is_off { String::new() } else { proxy.unwrap_or_default() };
    let exceptions = exceptions.unwrap_or_default();
    let builder = |url: &str| Matcher::builder().https(url.to_owned()).no(exceptions.clone());
    match builder(&url).build_strict() {
        Ok(matcher) => Environment { matcher, is_invalid: false },
        Err(_) => Environment { matcher: builder(PLACEHOLDER).build_lossy(), is_invalid: true },
    }
});

/// An HTTP proxy.
pub struct Proxy(Intercept);

impl Proxy {
    /// The proxy for a TLS connection to `host:port`; `None` to connect directly.
    pub fn of(authority: &str) -> Option<Proxy> {
        let uri = format!("https://{authority}").parse().ok()?;
        ENVIRONMENT.matcher.intercept(&uri).map(Proxy)
    }

    /// Opens a tunnel to `authority`.
    pub async fn tunnel(&self, authority: &str) -> Result<TcpStream, String> {
        self.connect(authority).await.map_err(|error| format!("HTTPS_PROXY: {error}"))
    }

    async fn connect(&self, authority: &str) -> std::io::Result<TcpStream> {
        let (uri, fail) = (self.0.uri(), |text: String| Err(std::io::Error::other(text)));
        if ENVIRONMENT.is_invalid {
            return fail("invalid URL; percent-encode the login, such as %5C for a backslash".into());
        }
        if uri.scheme_str() != Some("http") {
            return fail("only http:// proxies are supported".into());
        }
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
        let mut stream = TcpStream::connect((host, uri.port_u16().unwrap_or(80))).await?;
        let login = self.0.basic_auth().and_then(|header| header.to_str().ok());
        let login = login.map(|header| format!("Proxy-Authorization: {header}\r\n")).unwrap_or_default();
        stream
            .write_all(format!("CONNECT {authority} HTTP/1.1\r\nHost: {authority}\r\n{login}\r\n").as_bytes())
            .await?;
        // One byte at a time, because a NATS server's first line can follow at once.
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            if head.len() >= MAX_RESPONSE_BYTES {
                return fail(format!("the response exceeds the limit of {MAX_RESPONSE_BYTES} bytes"));
            }
            head.push(stream.read_u8().await?);
        }
        let mut headers = [httparse::EMPTY_HEADER; 100];
        let mut response = httparse::Response::new(&mut headers);
        response.parse(&head).map_err(std::io::Error::other)?;
        match response.code {
            Some(200..300) => Ok(stream),
            code => fail(format!("the proxy refused the tunnel with HTTP status {}", code.unwrap_or(0))),
        }
    }
}
