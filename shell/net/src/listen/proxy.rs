//! The PROXY protocol, versions 1 and 2: an incremental parser without I/O.
//!
//! A listener either requires the header or does not accept it, and refuses one from outside its trusted networks. Call
//! [`parse`] with all bytes received so far until it no longer returns [`Parsed::Incomplete`]. The bytes after the header
//! belong to the next layer.

use mast_config::transport::{V1_MAX, V2_FIXED};
use ppp::v2::{Header, Type, TypeLengthValues};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

/// The result of [`parse`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Parsed {
    /// More bytes are needed.
    Incomplete,
    /// The header ends after `length` bytes. `source` is the client's address. It is `None` for LOCAL, UNKNOWN or a family
    /// without IP addresses; the socket's peer then counts as the client.
    Header { length: usize, source: Option<SocketAddr> },
}

/// Why a header is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ProxyError {
    /// The first bytes belong to neither version.
    #[error("the connection does not begin with a PROXY header")]
    NotProxy,
    /// A version 1 line is malformed or too long.
    #[error("malformed PROXY version 1 line")]
    BadLine,
    /// A version 2 header has a version, command or family that does not exist, or a body too short for it.
    #[error("malformed PROXY version 2 header")]
    BadHeader,
    /// A version 2 body is longer than allowed.
    #[error("PROXY version 2 header is longer than allowed")]
    TooLong,
}

const V2_SIGNATURE: [u8; 12] = *b"\r\n\r\n\0\r\nQUIT\n";

/// Parses the header at the beginning of `bytes`. `max_body` bounds the body of version 2.
pub fn parse(bytes: &[u8], max_body: usize) -> Result<Parsed, ProxyError> {
    if bytes.is_empty() {
        return Ok(Parsed::Incomplete);
    }
    let common = |prefix: &[u8]| bytes.iter().zip(prefix).all(|(a, b)| a == b);
    if common(b"PROXY ") {
        parse_line(bytes)
    } else if common(&V2_SIGNATURE) {
        parse_binary(bytes, max_body)
    } else {
        Err(ProxyError::NotProxy)
    }
}

fn parse_line(bytes: &[u8]) -> Result<Parsed, ProxyError> {
    let window = &bytes[..bytes.len().min(V1_MAX)];
    let Some(end) = window.iter().position(|b| *b == b'\n') else {
        return if bytes.len() >= V1_MAX { Err(ProxyError::BadLine) } else { Ok(Parsed::Incomplete) };
    };
    let length = end + 1;
    let line = window[..end].strip_suffix(b"\r").ok_or(ProxyError::BadLine)?;
    let line = std::str::from_utf8(line).map_err(|_| ProxyError::BadLine)?;
    let mut words = line.split(' ').skip(1);
    let family = words.next().ok_or(ProxyError::BadLine)?;
    if family == "UNKNOWN" {
        return Ok(Parsed::Header { length, source: None });
    }
    let mut next = || words.next().ok_or(ProxyError::BadLine);
    let (source, target, source_port, target_port) = (next()?, next()?, next()?, next()?);
    if words.next().is_some() {
        return Err(ProxyError::BadLine);
    }
    let ip = match family {
        "TCP4" => {
            target.parse::<Ipv4Addr>().map_err(|_| ProxyError::BadLine)?;
            source.parse::<Ipv4Addr>().map(IpAddr::V4)
        }
        "TCP6" => {
            target.parse::<Ipv6Addr>().map_err(|_| ProxyError::BadLine)?;
            source.parse::<Ipv6Addr>().map(IpAddr::V6)
        }
        _ => return Err(ProxyError::BadLine),
    }
    .map_err(|_| ProxyError::BadLine)?;
    port(target_port)?;
    Ok(Parsed::Header { length, source: Some(SocketAddr::new(ip, port(source_port)?)) })
}

fn port(text: &str) -> Result<u16, ProxyError> {
    // `parse` alone would accept a sign.
    let digits = !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit());
    if digits { text.parse().map_err(|_| ProxyError::BadLine) } else { Err(ProxyError::BadLine) }
}

fn parse_binary(bytes: &[u8], max_body: usize) -> Result<Parsed, ProxyError> {
    let Some((fixed, rest)) = bytes.split_first_chunk::<V2_FIXED>() else { return Ok(Parsed::Incomplete) };
    let (version, command) = (fixed[12] >> 4, fixed[12] & 0x0f);
    let family = fixed[13];
    let body = usize::from(u16::from_be_bytes([fixed[14], fixed[15]]));
    if version != 2 || command > 1 || family >> 4 > 3 || family & 0x0f > 2 {
        return Err(ProxyError::BadHeader);
    }
    if body > max_body {
        return Err(ProxyError::TooLong);
    }
    if rest.len() < body {
        return Ok(Parsed::Incomplete);
    }
    let length = V2_FIXED + body;
    let body = &rest[..body];
    // LOCAL is the proxy's own connection, such as a health check, so the body is ignored.
    if command == 0 {
        return Ok(Parsed::Header { length, source: None });
    }
    let source = match family >> 4 {
        1 => {
            let fields: &[u8; 12] = body.first_chunk().ok_or(ProxyError::BadHeader)?;
            let ip = Ipv4Addr::new(fields[0], fields[1], fields[2], fields[3]);
            Some(SocketAddr::new(ip.into(), u16::from_be_bytes([fields[8], fields[9]])))
        }
        2 => {
            let fields: &[u8; 36] = body.first_chunk().ok_or(ProxyError::BadHeader)?;
            let ip: &[u8; 16] = fields.first_chunk().ok_or(ProxyError::BadHeader)?;
            Some(SocketAddr::new(Ipv6Addr::from(*ip).into(), u16::from_be_bytes([fields[32], fields[33]])))
        }
        _ => None,
    };
    if source.is_some() {
        verified_common_name(&bytes[..length])?;
    }
    Ok(Parsed::Header { length, source })
}

/// Validates the TLVs of a version 2 header. Returns the common name of the client's certificate, if the client
/// presented one and the proxy verified it.
pub fn verified_common_name(header: &[u8]) -> Result<Option<String>, ProxyError> {
    const OVER_TLS: u8 = 0b001;
    /// On this connection, or in the TLS session that it resumed.
    const HAS_CERTIFICATE: u8 = 0b110;
    let header = Header::try_from(header).map_err(|_| ProxyError::BadHeader)?;
    let Some(ssl) = find_tlv(header.tlvs(), Type::SSL)? else { return Ok(None) };
    let ([client, verify @ ..], details) = ssl.split_first_chunk::<5>().ok_or(ProxyError::BadHeader)?;
    let verified = client & OVER_TLS != 0 && client & HAS_CERTIFICATE != 0 && *verify == [0; 4];
    Ok(find_tlv(details.into(), Type::SSLCommonName)?
        .filter(|_| verified)
        .and_then(|name| String::from_utf8(name).ok()))
}

fn find_tlv(tlvs: TypeLengthValues<'_>, kind: Type) -> Result<Option<Vec<u8>>, ProxyError> {
    let tlvs: Vec<_> = tlvs.collect::<Result<_, _>>().map_err(|_| ProxyError::BadHeader)?;
    Ok(tlvs.into_iter().find(|tlv| tlv.kind == u8::from(kind)).map(|tlv| tlv.value.into_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::assert_matches;

    fn whole(bytes: &[u8]) -> Result<Parsed, ProxyError> {
        parse(bytes, 536)
    }

    fn v2(command: u8, family: u8, body: &[u8]) -> Vec<u8> {
        let mut out = V2_SIGNATURE.to_vec();
        out.extend([0x20 | command, family]);
        out.extend(u16::try_from(body.len()).expect("short body").to_be_bytes());
        out.extend(body);
        out
    }

    #[test]
    fn a_proxy_v1_header_yields_the_client_address_and_its_own_length() {
        let bytes = b"PROXY TCP4 192.0.2.1 198.51.100.2 56324 1883\r\n\x10\x00";
        let source = "192.0.2.1:56324".parse().ok();
        assert_eq!(whole(bytes), Ok(Parsed::Header { length: 46, source }));
        let bytes = b"PROXY TCP6 2001:db8::1 2001:db8::2 1 2\r\n";
        let source = "[2001:db8::1]:1".parse().ok();
        assert_eq!(whole(bytes), Ok(Parsed::Header { length: bytes.len(), source }));
        let bytes = b"PROXY UNKNOWN anything here\r\n";
        assert_eq!(whole(bytes), Ok(Parsed::Header { length: bytes.len(), source: None }));
    }

    #[test]
    fn a_proxy_v2_header_yields_the_client_address_and_skips_extra_fields() {
        let mut body = vec![192, 0, 2, 1, 198, 51, 100, 2, 0xdc, 4, 7, 91];
        body.extend([4, 0, 1, 0]);
        let bytes = v2(1, 0x11, &body);
        let source = "192.0.2.1:56324".parse().ok();
        assert_eq!(whole(&bytes), Ok(Parsed::Header { length: bytes.len(), source }));
        let mut body = [0u8; 36];
        body[15] = 1;
        body[33] = 9;
        let bytes = v2(1, 0x21, &body);
        let source = "[::1]:9".parse().ok();
        assert_eq!(whole(&bytes), Ok(Parsed::Header { length: bytes.len(), source }));
        let local = v2(0, 0x00, &[]);
        assert_eq!(whole(&local), Ok(Parsed::Header { length: 16, source: None }));
    }

    #[test]
    fn a_proxy_header_parses_the_same_however_it_is_split() {
        let lines: [Vec<u8>; 2] = [
            b"PROXY TCP4 1.2.3.4 5.6.7.8 9 10\r\n".to_vec(),
            v2(1, 0x11, &[1, 2, 3, 4, 5, 6, 7, 8, 0, 9, 0, 10]),
        ];
        for bytes in lines {
            for cut in 0..bytes.len() {
                assert_eq!(whole(&bytes[..cut]), Ok(Parsed::Incomplete), "cut at {cut}");
            }
            assert_matches!(whole(&bytes), Ok(Parsed::Header { source: Some(_), .. }));
        }
    }

    #[test]
    fn malformed_and_oversized_headers_are_refused() {
        for bytes in [
            &b"PROXY TCP4 1.2.3.4 5.6.7.8 9\r\n"[..],
            b"PROXY TCP4 1.2.3.4 5.6.7.8 9 10 11\r\n",
            b"PROXY TCP4 ::1 5.6.7.8 9 10\r\n",
            b"PROXY TCP4 1.2.3.4 5.6.7.8 +9 10\r\n",
            b"PROXY TCP4 1.2.3.4 5.6.7.8 99999 10\r\n",
            b"PROXY TCP4 1.2.3.4 5.6.7.8 9 10\n",
            &b"PROXY ".iter().copied().chain([b'x'; 120]).collect::<Vec<_>>(),
        ] {
            assert_eq!(whole(bytes), Err(ProxyError::BadLine), "{bytes:?}");
        }
        assert_eq!(whole(b"\x10\x0e\x00\x04MQTT"), Err(ProxyError::NotProxy));
        assert_eq!(whole(&v2(1, 0x11, &[0; 600])), Err(ProxyError::TooLong));
        assert_eq!(whole(&v2(1, 0x11, &[0; 5])), Err(ProxyError::BadHeader));
        assert_eq!(whole(&v2(2, 0x11, &[0; 12])), Err(ProxyError::BadHeader));
        assert_eq!(whole(&v2(1, 0x41, &[0; 12])), Err(ProxyError::BadHeader));
    }

    proptest::proptest! {
        #[test]
        fn arbitrary_input_never_panics_or_yields_a_length_past_its_end(bytes in proptest::collection::vec(0u8.., 0..200), v2 in 0..2) {
            let mut input = if v2 == 1 { V2_SIGNATURE.to_vec() } else { b"PROXY ".to_vec() };
            input.extend(bytes);
            if let Ok(Parsed::Header { length, .. }) = parse(&input, 536) {
                proptest::prop_assert!(length <= input.len());
            }
        }
    }
}
