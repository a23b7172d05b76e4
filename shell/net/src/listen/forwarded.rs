//! Finds a WebSocket client's address in the X-Forwarded-For or Forwarded (RFC 7239) header of a trusted proxy.

use super::ws::MAX_HEADERS;
use std::net::{IpAddr, SocketAddr};

const INVALID: &str = "the proxy's X-Forwarded-For or Forwarded header has no valid address";
const CONFLICT: &str = "X-Forwarded-For and Forwarded name different clients; make the proxy remove the one that it does not set";

fn parse_address(text: &str) -> Option<IpAddr> {
    let text = text.trim().trim_matches('"');
    // RFC 7239, section 6.3: a proxy can replace the port with an identifier.
    let text = text.rsplit_once(":_").map_or(text, |(address, _)| address);
    let with_port = || text.parse().ok().map(|address: SocketAddr| address.ip());
    text.trim_matches(['[', ']']).parse().ok().or_else(with_port).map(|ip: IpAddr| ip.to_canonical())
}

/// The optional parameter `for` of an element of Forwarded.
fn node_of(element: &str) -> Option<&str> {
    let mut parameters = element.split(';').filter_map(|parameter| parameter.split_once('='));
    Some(parameters.find(|(name, _)| name.trim().eq_ignore_ascii_case("for"))?.1)
}

/// Each proxy appends its peer, so the client is the last hop that is not trusted. It may have invented the earlier ones.
/// A header names no client if a trusted proxy has left its peer out.
fn client_in(
    headers: &[httparse::Header<'_>],
    name: &str,
    node_of: fn(&str) -> Option<&str>,
    is_trusted: &dyn Fn(IpAddr) -> bool,
) -> Result<Option<IpAddr>, &'static str> {
    let lines = headers.iter().filter(|header| header.name.eq_ignore_ascii_case(name));
    let mut client = None;
    for hop in lines.flat_map(|header| header.value.split(|byte| *byte == b',')).rev() {
        let Some(node) = node_of(std::str::from_utf8(hop).map_err(|_| INVALID)?) else { return Ok(None) };
        let address = parse_address(node).ok_or(INVALID)?;
        client = Some(address);
        if !is_trusted(address) {
            break;
        }
    }
    Ok(client)
}

/// The client that an upgrade request names, if any. A proxy passes on the header that it does not set itself, and nothing
/// shows which that is, so the two must agree.
pub fn client_address(
    request: &[u8],
    is_trusted: &dyn Fn(IpAddr) -> bool,
) -> Result<Option<IpAddr>, &'static str> {
    let mut headers = [httparse::EMPTY_HEADER; MAX_HEADERS];
    let mut parsed = httparse::Request::new(&mut headers);
    parsed.parse(request).map_err(|_| INVALID)?;
    let common = client_in(parsed.headers, "x-forwarded-for", |hop| Some(hop), is_trusted)?;
    let standard = client_in(parsed.headers, "forwarded", node_of, is_trusted)?;
    match (common, standard) {
        (Some(one), Some(other)) if one != other => Err(CONFLICT),
        _ => Ok(common.or(standard)),
    }
}
