//! Fuzz target `preamble`: the layers below MQTT, which are the PROXY header, the WebSocket upgrade and WebSocket
//! frames.

use mast_config::WsSettings;
use mast_config::transport::ProxyPolicy;
use mast_net::listen::proxy::{self, Parsed};
use mast_net::listen::ws::{Handshake, Upgrade};
use mast_net::listen::ws_codec::{WsCodec, WsState, WsViolation, wrap, wrap_masked};

/// The size limits are small, so that fuzz inputs reach them.
const MAX_BODY: usize = 64;
const MAX_HEADER: usize = 400;
const MAX_FRAME: u64 = 300;

/// The first byte selects the layer and the size of the chunks in which the rest arrives.
///
/// # Panics
///
/// If parsing in chunks gives a different result than parsing all at once.
pub fn preamble(data: &[u8]) {
    let Some((&mode, data)) = data.split_first() else { return };
    let step = usize::from(mode >> 2) + 1;
    match mode & 3 {
        0 => proxy(data, step),
        1 => upgrade(data, step),
        2 => frames(data, step, || WsCodec::new(MAX_FRAME)),
        _ => frames(data, step, || WsCodec::client(MAX_FRAME)),
    }
}

/// Returns the prefixes of `data` that a reader sees when it receives `step` bytes at a time.
fn prefixes(data: &[u8], step: usize) -> impl Iterator<Item = &[u8]> {
    (step..data.len()).step_by(step).chain([data.len()]).map(move |end| &data[..end])
}

fn proxy(data: &[u8], step: usize) {
    let whole = proxy::parse(data, MAX_BODY);
    let mut results = prefixes(data, step).map(|part| proxy::parse(part, MAX_BODY));
    assert_eq!(results.find(|a| *a != Ok(Parsed::Incomplete)).unwrap_or(Ok(Parsed::Incomplete)), whole);
    let policy = ProxyPolicy { trusted: Vec::new(), max_body: MAX_BODY };
    match whole {
        Ok(Parsed::Header { length, .. }) => assert!(length <= data.len().min(policy.max_header())),
        Ok(Parsed::Incomplete) => assert!(data.len() < policy.max_header()),
        Err(error) => assert!(!error.to_string().is_empty()),
    }
}

fn upgrade(data: &[u8], step: usize) {
    let settings = WsSettings { path: "/mqtt".to_owned(), origins: vec!["same".to_owned()] };
    let whole = Handshake::default().advance(data, &settings, MAX_HEADER);
    let mut handshake = Handshake::default();
    let mut results = prefixes(data, step).map(|part| handshake.advance(part, &settings, MAX_HEADER));
    assert_eq!(results.find(|a| *a != Upgrade::Incomplete).unwrap_or(Upgrade::Incomplete), whole);
    let response = match whole {
        Upgrade::Incomplete => return assert!(data.len() < MAX_HEADER),
        Upgrade::Accepted { length, response, .. } => {
            assert!(length <= data.len().min(MAX_HEADER));
            // The request ends at the first empty line, with either kind of line ending.
            let request = data[..length - 1].trim_ascii_start();
            assert!(!request.windows(2).any(|w| w == b"\n\n") && !request.windows(3).any(|w| w == b"\n\r\n"));
            assert!(response.starts_with(b"HTTP/1.1 101 ") && response.ends_with(b"\r\n\r\n"));
            response
        }
        Upgrade::Refused { response, .. } => response,
    };
    // The request cannot inject control characters into the response.
    let text = String::from_utf8(response).expect("the response is UTF-8");
    assert!(text.lines().all(|line| !line.contains(char::is_control)), "{text:?}");
}

/// The decoded MQTT bytes, the bytes to send back, and the final state.
type Outcome = (Vec<u8>, Vec<u8>, Result<WsState, WsViolation>);

fn read(mut codec: WsCodec, data: &[u8], step: usize) -> Outcome {
    let (mut mqtt, mut out, mut last) = (Vec::new(), Vec::new(), Ok(WsState::Open));
    for piece in data.chunks(step) {
        last = codec.decode(piece, &mut mqtt, &mut out);
        if last != Ok(WsState::Open) {
            break;
        }
    }
    assert_eq!(codec.is_closed(), last != Ok(WsState::Open));
    (mqtt, out, last)
}

fn frames(data: &[u8], step: usize, codec: impl Fn() -> WsCodec) {
    let whole = read(codec(), data, usize::MAX);
    assert_eq!(read(codec(), data, step), whole);
    assert!(whole.0.len() <= data.len());
    // Data wrapped in frames decodes to the same data.
    let (mut masked, mut plain) = (Vec::new(), Vec::new());
    for part in data.chunks(step) {
        wrap_masked(part, [step as u8, 2, 0, 255], &mut masked);
        wrap(part, &mut plain);
    }
    for (codec, wire) in [(WsCodec::new(MAX_FRAME), masked), (WsCodec::client(MAX_FRAME), plain)] {
        assert_eq!(read(codec, &wire, step), (data.to_vec(), Vec::new(), Ok(WsState::Open)));
    }
}
