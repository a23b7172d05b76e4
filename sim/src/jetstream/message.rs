//! NATS messages and subject matching.

use bytes::Bytes;
use serde_json::{Value, json};

/// A NATS message.
#[derive(Clone, Debug, Default)]
pub struct Message {
    /// Empty in a response, which takes the subject that it is sent to.
    pub subject: String,
    /// Empty if there is no reply subject.
    pub reply: String,
    /// The code of a status message, such as 503 for "no responders".
    pub status: Option<u16>,
    /// Names and values.
    pub headers: Vec<(String, String)>,
    /// The payload.
    pub body: Bytes,
}

impl Message {
    pub(super) fn status(code: u16) -> Message {
        Message { status: Some(code), ..Message::default() }
    }

    pub(super) fn json(value: &Value) -> Message {
        Message { body: value.to_string().into(), ..Message::default() }
    }

    /// A JetStream error with one of the `err_code` values in nats-server's `errors.json`.
    pub(super) fn error(code: u64, description: &str) -> Message {
        Message::json(&json!({ "error": { "code": 400, "err_code": code, "description": description } }))
    }

    pub(super) fn with(mut self, header: &str, value: impl ToString) -> Message {
        self.headers.push((header.to_owned(), value.to_string()));
        self
    }

    /// The value of a header.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(own, _)| own == name).map(|(_, value)| value.as_str())
    }

    pub(super) fn number(&self, header: &str) -> Option<u64> {
        self.header(header)?.parse().ok()
    }

    /// Whether it deletes a key of a KV bucket.
    #[must_use]
    pub fn is_tombstone(&self) -> bool {
        self.header("KV-Operation").is_some()
    }

    /// The status line and headers, as the client protocol sends them.
    #[must_use]
    pub fn header_block(&self) -> String {
        let mut block =
            self.status.map_or_else(|| "NATS/1.0\r\n".to_owned(), |status| format!("NATS/1.0 {status}\r\n"));
        self.headers.iter().for_each(|(name, value)| block.extend([name, ": ", value, "\r\n"]));
        block + "\r\n"
    }

    /// About the bytes that it takes on a link or in a stream.
    pub(super) fn size(&self) -> u64 {
        const FRAMING: usize = 34;
        let headers: usize = self.headers.iter().map(|(name, value)| name.len() + value.len() + 4).sum();
        (FRAMING + self.subject.len() + self.reply.len() + headers + self.body.len()) as u64
    }
}

/// The part of a filter before its first wildcard. `None` if it has no wildcard.
pub(super) fn wildcard_prefix(filter: &str) -> Option<&str> {
    filter.bytes().position(|byte| byte == b'*' || byte == b'>').map(|at| &filter[..at])
}

/// Whether a subject matches a NATS filter.
#[must_use]
pub fn matches(filter: &str, subject: &str) -> bool {
    let Some(prefix) = wildcard_prefix(filter) else { return filter == subject };
    let Some(rest) = subject.strip_prefix(prefix) else { return false };
    let mut tokens = rest.split('.');
    filter[prefix.len()..]
        .split('.')
        .all(|wanted| tokens.next().is_some_and(|token| [token, "*", ">"].contains(&wanted)))
        && (filter.ends_with('>') || tokens.next().is_none())
}
