//! Repairs the headers of an inbound message. A server passes on whatever a publisher sends, but the client library closes
//! its connection unless they are well formed, and a stream would then send the same message again.

use std::borrow::Cow;

const VERSION: &str = "NATS/1.0";

/// Reads a line as UTF-8, or else as Latin-1.
fn decode(line: &[u8]) -> Cow<'_, str> {
    std::str::from_utf8(line).map_or_else(|_| line.iter().copied().map(char::from).collect(), Cow::Borrowed)
}

fn is_status_line(line: &str) -> bool {
    let status = line.strip_prefix(VERSION).and_then(|rest| rest.trim().split(' ').next());
    status.is_some_and(|status| status.parse::<async_nats::StatusCode>().is_ok())
}

/// Leaves out the lines that are not headers.
pub(super) fn repaired(block: &[u8]) -> String {
    let mut lines =
        block.split(|byte| b"\r\n".contains(byte)).filter(|line| !line.is_empty()).map(decode).peekable();
    let mut text = lines.next_if(|line| is_status_line(line)).map_or(VERSION.to_owned(), Cow::into_owned);
    let mut is_in_header = false;
    for line in lines {
        // An indented line continues the previous one.
        if !line.starts_with(char::is_whitespace) {
            is_in_header = line
                .split_once(':')
                .is_some_and(|(name, _)| name.bytes().all(|byte| byte.is_ascii_graphic()));
        }
        if is_in_header {
            text.extend(["\r\n", &line]);
        }
    }
    text + "\r\n\r\n"
}
