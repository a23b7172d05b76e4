//! The NATS leaf node protocol as bytes. This file performs no I/O.

use async_nats::{HeaderMap, HeaderName, HeaderValue, Message, StatusCode, Subject};
use bytes::Bytes;
use serde::Deserialize;

/// A delivery's line holds two subjects, each of up to 64 KiB.
const MAX_LINE_BYTES: usize = 256 << 10;
const HEADER_VERSION: &str = "NATS/1.0";
/// A consumer's reply subject has at least this many dots before the message's own subject.
const ACK_DOTS: usize = 8;
/// Room for a message's verb, sizes and separators.
const FRAMING_BYTES: usize = 32;

pub(super) const PING: &[u8] = b"PING\r\n";
pub(super) const PONG: &[u8] = b"PONG\r\n";

/// Why the bytes from a server cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Damage {
    #[error("a protocol line is longer than {MAX_LINE_BYTES} bytes")]
    LongLine,
    #[error("a message of {size} bytes exceeds the limit of {limit}")]
    LargeMessage { size: usize, limit: usize },
    #[error("unknown operation")]
    UnknownOperation,
    #[error("malformed {0}")]
    Malformed(&'static str),
}

/// A server's description of itself.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Info {
    pub server_name: String,
    pub max_payload: usize,
    pub tls_required: bool,
    /// The server's mode, such as `s2_auto` or `off`.
    pub compression: String,
    /// A route port sends none.
    pub client_id: u64,
    /// The addresses at which the cluster accepts leaf nodes. A client port sends none.
    pub leafnode_urls: Option<Vec<String>>,
}

/// A subscription on the server's side.
#[derive(Debug, PartialEq, Eq)]
pub struct Interest<'a> {
    pub subject: &'a str,
    pub queue: Option<&'a str>,
}

/// What a server sends.
#[derive(Debug)]
pub enum Operation<'a> {
    Info(Info),
    Ping,
    Pong,
    Error(String),
    Subscribe(Interest<'a>),
    Unsubscribe(Interest<'a>),
    Message(Message),
    /// A subscription to a subject that is not UTF-8, so that mast never publishes to it.
    Irrelevant,
}

/// Parses the first operation of `input`, and returns it with its length. `None` if it is incomplete.
///
/// # Errors
/// The connection is unusable.
pub fn parse(input: &[u8], max_message: usize) -> Result<Option<(Operation<'_>, usize)>, Damage> {
    let Some(end) = input.iter().take(MAX_LINE_BYTES).position(|byte| *byte == b'\n') else {
        return if input.len() < MAX_LINE_BYTES { Ok(None) } else { Err(Damage::LongLine) };
    };
    let (line, rest) = input.split_at(end + 1);
    // Servers pass on any bytes that an operator's client uses in a subject or a header.
    let text = String::from_utf8_lossy(line);
    let (verb, arguments) = text.trim_ascii_end().split_once(' ').unwrap_or((text.trim_ascii_end(), ""));
    let operation = match verb {
        "LMSG" | "HMSG" => {
            let head = Head::parse(arguments, verb == "HMSG").ok_or(Damage::Malformed("message line"))?;
            if head.size > max_message {
                return Err(Damage::LargeMessage { size: head.size, limit: max_message });
            }
            let Some((content, [first, second, ..])) = rest.split_at_checked(head.size) else {
                return Ok(None);
            };
            if [*first, *second] != *b"\r\n" {
                return Err(Damage::Malformed("end of a message"));
            }
            let message = head.message(content).ok_or(Damage::Malformed("header size"))?;
            return Ok(Some((Operation::Message(message), line.len() + content.len() + 2)));
        }
        "LS+" => interest(line)?.map_or(Operation::Irrelevant, Operation::Subscribe),
        "LS-" => interest(line)?.map_or(Operation::Irrelevant, Operation::Unsubscribe),
        "PING" => Operation::Ping,
        "PONG" => Operation::Pong,
        "INFO" => Operation::Info(serde_json::from_str(arguments).map_err(|_| Damage::Malformed("INFO"))?),
        "-ERR" => Operation::Error(arguments.trim_matches('\'').to_owned()),
        _ => return Err(Damage::UnknownOperation),
    };
    Ok(Some((operation, line.len())))
}

fn interest(line: &[u8]) -> Result<Option<Interest<'_>>, Damage> {
    let Ok(line) = str::from_utf8(line) else { return Ok(None) };
    let mut words = line.split_ascii_whitespace().skip(1);
    let subject = words.next().ok_or(Damage::Malformed("subscription"))?;
    Ok(Some(Interest { subject, queue: words.next() }))
}

/// The line before a message: `subject [reply | + reply queues | "|" queues] [header size] size`.
struct Head<'a> {
    subject: &'a str,
    reply: Option<&'a str>,
    header_size: usize,
    /// Includes the headers.
    size: usize,
}

impl<'a> Head<'a> {
    fn parse(arguments: &'a str, has_headers: bool) -> Option<Head<'a>> {
        let mut words = arguments.split_ascii_whitespace();
        let subject = words.next()?;
        let size = words.next_back()?.parse().ok()?;
        let header_size = if has_headers { words.next_back()?.parse().ok()? } else { 0 };
        let reply = match (words.next(), words.next()) {
            (reply, None) | (Some("+"), reply) => reply,
            (Some("|"), Some(_)) => None,
            _ => return None,
        };
        Some(Head { subject, reply, header_size, size })
    }

    fn message(&self, content: &[u8]) -> Option<Message> {
        let (headers, payload) = content.split_at_checked(self.header_size)?;
        let mut message = Message {
            subject: self.subject.into(),
            reply: self.reply.map(Into::into),
            payload: Bytes::copy_from_slice(payload),
            headers: None,
            status: None,
            description: None,
            length: self.size,
        };
        if !headers.is_empty() {
            add_headers(&mut message, &String::from_utf8_lossy(headers));
        }
        Some(message)
    }
}

/// Skips malformed lines. A stored message that closed the connection would do so after every reconnect.
fn add_headers(message: &mut Message, block: &str) {
    let mut lines = block.lines();
    let status =
        lines.next().and_then(|line| line.strip_prefix(HEADER_VERSION)).unwrap_or_default().trim_ascii();
    let (code, description) = status.split_once(' ').unwrap_or((status, ""));
    message.status = code.parse::<StatusCode>().ok();
    message.description = (!description.is_empty()).then(|| description.trim_ascii().to_owned());
    let mut headers = HeaderMap::new();
    for (name, value) in lines.filter_map(|line| line.split_once(':')) {
        if let (Ok(name), Ok(value)) = (name.parse::<HeaderName>(), value.trim_ascii().parse::<HeaderValue>())
        {
            headers.append(name, value);
        }
    }
    message.headers = Some(headers);
}

/// Gives a consumer's delivery its own subject back. Between servers it has the subject of the inbox, and its own follows an `@`
/// in the reply subject. Returns the inbox, or `None` for any other message.
pub(super) fn restore_subject(message: &mut Message) -> Option<Subject> {
    let reply = message.reply.as_deref().filter(|reply| reply.starts_with("$JS.ACK."))?;
    let (dot, _) = reply.match_indices('.').nth(ACK_DOTS - 1)?;
    let at = dot + reply[dot..].find('@')?;
    let inbox = std::mem::replace(&mut message.subject, reply[at + 1..].into());
    message.reply = Some(reply[..at].into());
    Some(inbox)
}

/// A message to send.
#[derive(Clone, Copy, Debug)]
pub(super) struct Outgoing<'a> {
    pub subject: &'a str,
    pub reply: Option<&'a str>,
    /// From [`encode_headers`].
    pub headers: &'a [u8],
    pub body: &'a [u8],
}

/// Empty if there are none.
pub(super) fn encode_headers(headers: &HeaderMap) -> Vec<u8> {
    let mut block = String::new();
    if !headers.is_empty() {
        block.extend([HEADER_VERSION, "\r\n"]);
        for (name, values) in headers.iter() {
            values.iter().for_each(|value| block.extend([name.as_ref(), ": ", value.as_str(), "\r\n"]));
        }
        block.push_str("\r\n");
    }
    block.into_bytes()
}

/// Whether a subject is one word of a protocol line.
pub(super) fn is_word(subject: &str) -> bool {
    !subject.is_empty() && !subject.bytes().any(|byte| byte.is_ascii_whitespace())
}

impl Outgoing<'_> {
    pub const fn size(&self) -> usize {
        self.headers.len() + self.body.len()
    }

    /// Appends the message. Each of the server's `queues` gives it to one of its members.
    pub fn encode(&self, queues: &[&str], out: &mut Vec<u8>) {
        out.reserve(FRAMING_BYTES + self.subject.len() + self.reply.map_or(0, str::len) + self.size());
        out.extend(if self.headers.is_empty() { b"LMSG" } else { b"HMSG" });
        let mut word = |word: &str| {
            out.push(b' ');
            out.extend(word.as_bytes());
        };
        word(self.subject);
        if !queues.is_empty() {
            word(if self.reply.is_some() { "+" } else { "|" });
        }
        self.reply.iter().chain(queues).for_each(|text| word(text));
        if !self.headers.is_empty() {
            word(&self.headers.len().to_string());
        }
        word(&self.size().to_string());
        for part in [b"\r\n", self.headers, self.body, b"\r\n"] {
            out.extend_from_slice(part);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(bytes: &[u8]) -> Message {
        for end in 0..bytes.len() {
            assert!(matches!(parse(&bytes[..end], 100), Ok(None)), "{end}");
        }
        match parse(&[bytes, PING].concat(), 100) {
            Ok(Some((Operation::Message(message), length))) if length == bytes.len() => message,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn each_form_of_a_message_is_read_back_once_it_is_complete() {
        let mut headers = HeaderMap::new();
        headers.insert("Name", "a: b");
        let block = encode_headers(&headers);
        for (reply, queues) in [(None, &[][..]), (Some("r"), &[]), (None, &["q"]), (Some("r"), &["q", "p"])] {
            for headers in [&[][..], &block] {
                let mut bytes = Vec::new();
                Outgoing { subject: "a.b", reply, headers, body: b"\r\n" }.encode(queues, &mut bytes);
                let read = message(&bytes);
                assert_eq!(
                    (&*read.subject, read.reply.as_deref(), &*read.payload),
                    ("a.b", reply, &b"\r\n"[..])
                );
                let value = crate::api::header(read.headers.as_ref(), "Name");
                assert_eq!(value, (!headers.is_empty()).then_some("a: b"));
            }
        }
    }

    #[test]
    fn a_status_has_its_code_and_description() {
        let read = message(b"HMSG i 31 31\r\nNATS/1.0 100 Idle Heartbeat\r\n\r\n\r\n");
        assert_eq!(
            (read.status, read.description.as_deref()),
            (Some(StatusCode::IDLE_HEARTBEAT), Some("Idle Heartbeat"))
        );
    }

    #[test]
    fn a_delivery_gets_its_own_subject_even_if_names_have_an_at_sign() {
        let mut read = message(b"LMSG _INBOX.i $JS.ACK.s@t.c.1.42.7.17.3@to.a@b 0\r\n\r\n");
        assert_eq!(restore_subject(&mut read).as_deref(), Some("_INBOX.i"));
        assert_eq!((&*read.subject, read.reply.as_deref()), ("to.a@b", Some("$JS.ACK.s@t.c.1.42.7.17.3")));
    }

    #[test]
    fn odd_bytes_from_another_client_are_no_damage() {
        assert!(matches!(parse(b"LS+ a.\xff\r\n", 100), Ok(Some((Operation::Irrelevant, 9)))));
        assert_eq!(message(b"HMSG a.\xff 5 6\r\n\xff\r\n\xff\nx\r\n").payload, "x");
    }

    #[test]
    fn damaged_frames_are_refused_without_waiting_for_more() {
        let long = vec![b'x'; MAX_LINE_BYTES];
        let cases: [(&[u8], Damage); 7] = [
            (&long, Damage::LongLine),
            (b"LMSG a 101\r\n", Damage::LargeMessage { size: 101, limit: 100 }),
            (b"NEWER a\r\n", Damage::UnknownOperation),
            (b"LMSG a -1\r\n", Damage::Malformed("message line")),
            (b"LMSG a 1\r\nxy\r\n", Damage::Malformed("end of a message")),
            (b"HMSG a 2 1\r\nx\r\n", Damage::Malformed("header size")),
            (b"INFO {\r\n", Damage::Malformed("INFO")),
        ];
        for (bytes, damage) in cases {
            assert_eq!(parse(bytes, 100).err(), Some(damage));
        }
    }
}
