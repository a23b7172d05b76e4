//! Finds a WebSocket client's address in the X-Forwarded-For or Forwarded (RFC 7239) header of a trusted proxy.

use super::ws::MAX_HEADERS;
use std::net::{IpAddr, SocketAddr};

const INVALID: &str = "the proxy's X-Forwarded-For or Forwarded header has no valid address";
const CONFLICT: &str = "X-Forwarded-For and Forwarded name different clients; make the proxy remove the one that it does not set";

fn parse_address(text: &str) -> Option<IpAddr> {
    let text = text.trim().trim_matches('"');
    let with_port = || text.parse().ok().map(|address: SocketAddr| address.ip());
    text.trim_matches(['[', ']']).parse().ok().or_else(with_port).map(|ip: IpAddr| ip.to_canonical())
}

fn parse_element(element: &str) -> Option<IpAddr> {
    let mut parameters = element.split(';').filter_map(|parameter| parameter.split_once('='));
    parse_address(parameters.find(|(name, _)| name.trim().eq_ignore_ascii_case("for"))?.1)
}

/// Each proxy appends its peer, so the client is the last hop that is not trusted. It may have invented the earlier ones.
fn client_in(
    headers: &[httparse::Header<'_>],
    name: &str,
    parse: fn(&str) -> Option<IpAddr>,
    is_trusted: &dyn Fn(IpAddr) -> bool,
) -> Result<Option<IpAddr>, &'static str> {
    let lines = headers.iter().filter(|header| header.name.eq_ignore_ascii_case(name));
    let mut client = None;
    for hop in lines.flat_map(|header| header.value.split(|byte| *byte == b',')).rev() {
        let address = std::str::from_utf8(hop).ok().and_then(parse).ok_or(INVALID)?;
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
    let common = client_in(parsed.headers, "x-forwarded-for", parse_address, is_trusted)?;
    let standard = client_in(parsed.headers, "forwarded", parse_element, is_trusted)?;
    match (common, standard) {
        (Some(one), Some(other)) if one != other => Err(CONFLICT),
        _ => Ok(common.or(standard)),
    }
}
