//! A listener's mount point: a prefix that is added to its clients' topics and filters, and removed from what they receive.
//!
//! It rewrites the packets of a connection, so rules and other clients see the full topics. Anything that it cannot parse
//! passes unchanged, and the broker then closes the connection.

use mast_core::codec::{
    self, Connect, FiltersBuf, NamesBuf, Packet, PacketType, Subscribe, Unsubscribe, Version, Will,
};
use std::io;
use std::sync::Arc;

/// CONNECT, SUBSCRIBE and UNSUBSCRIBE are buffered whole, up to this size.
const MAX_BUFFERED_BYTES: usize = 256 << 10;

/// One direction of a connection.
#[derive(Debug, Default)]
struct Stream {
    /// The start of a packet, until it can be rewritten.
    buffer: Vec<u8>,
    /// The bytes of the current packet that pass unchanged. Nothing is parsed after an invalid header.
    passing: usize,
}

/// What to do with the start of a packet.
enum Step {
    /// At least this many bytes must be buffered.
    Need(usize),
    /// The buffer has been handled, and this many bytes of the packet follow.
    Pass(usize),
}

impl Stream {
    fn feed(
        &mut self,
        mut bytes: &[u8],
        out: &mut Vec<u8>,
        mut rewrite: impl FnMut(codec::Header, &[u8], &mut Vec<u8>) -> io::Result<Step>,
    ) -> io::Result<()> {
        loop {
            let passed = bytes.split_off(..self.passing.min(bytes.len())).unwrap_or_default();
            out.extend_from_slice(passed);
            self.passing -= passed.len();
            let step = match codec::header(&self.buffer) {
                Ok(Some(header)) => rewrite(header, &self.buffer, out)?,
                Ok(None) => Step::Need(self.buffer.len() + 1),
                Err(_) => unchanged(usize::MAX, &self.buffer, out),
            };
            match step {
                Step::Pass(rest) => (self.buffer, self.passing) = (Vec::new(), rest),
                Step::Need(_) if bytes.is_empty() => return Ok(()),
                Step::Need(length) => {
                    let wanted = (length - self.buffer.len()).min(bytes.len());
                    self.buffer.extend_from_slice(bytes.split_off(..wanted).unwrap_or_default());
                }
            }
        }
    }
}

fn unchanged(total: usize, start: &[u8], out: &mut Vec<u8>) -> Step {
    out.extend_from_slice(start);
    Step::Pass(total - start.len())
}

fn invalid(why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}

/// Replaces the topic of a PUBLISH with the two parts that `rename` returns. An empty one stands for a Topic Alias.
fn publish<'a>(
    header: codec::Header,
    start: &'a [u8],
    out: &mut Vec<u8>,
    rename: impl FnOnce(&'a [u8]) -> [&'a [u8]; 2],
) -> io::Result<Step> {
    let length =
        start[header.len..].first_chunk().map_or(0, |length| usize::from(u16::from_be_bytes(*length)));
    let end = header.len + 2 + length;
    if end > header.total() {
        return Ok(unchanged(header.total(), start, out));
    }
    let Some(topic) = start.get(header.len + 2..end) else { return Ok(Step::Need(end)) };
    let topic = if topic.is_empty() { Vec::new() } else { rename(topic).concat() };
    let length =
        u16::try_from(topic.len()).map_err(|_| invalid("the topic is too long for the mount point"))?;
    let mut remaining = header.total() - end + 2 + topic.len();
    out.push(header.first);
    while remaining >= 0x80 {
        out.push(remaining as u8 | 0x80);
        remaining >>= 7;
    }
    out.push(remaining as u8);
    out.extend(length.to_be_bytes().into_iter().chain(topic));
    Ok(Step::Pass(header.total() - end))
}

/// A filter with the prefix, which follows the group of a shared subscription.
fn mounted(prefix: &str, filter: &str) -> String {
    let own =
        filter.strip_prefix("$share/").and_then(|rest| rest.split_once('/')).map_or(filter, |(_, own)| own);
    if own.is_empty() {
        filter.to_owned()
    } else {
        [&filter[..filter.len() - own.len()], prefix, own].concat()
    }
}

/// Encodes a CONNECT, SUBSCRIBE or UNSUBSCRIBE with the prefix. `None` if it is too long then.
fn encode_mounted(prefix: &str, packet: Packet<'_>, version: Version, out: &mut Vec<u8>) -> Option<()> {
    let (mut filters, mut names, topic) = (FiltersBuf::new(), NamesBuf::new(), &mut String::new());
    let packet = match packet {
        Packet::Connect(connect @ Connect { will: Some(will), .. }) if !will.topic.is_empty() => {
            topic.extend([prefix, will.topic]);
            Packet::Connect(Connect { will: Some(Will { topic, ..will }), ..connect })
        }
        Packet::Subscribe(subscribe) => {
            subscribe
                .filters
                .iter()
                .try_for_each(|(filter, options)| filters.push(&mounted(prefix, filter), options))
                .ok()?;
            Packet::Subscribe(Subscribe { filters: filters.as_filters(), ..subscribe })
        }
        Packet::Unsubscribe(unsubscribe) => {
            unsubscribe.filters.iter().try_for_each(|filter| names.push(&mounted(prefix, filter))).ok()?;
            Packet::Unsubscribe(Unsubscribe { filters: names.as_names(), ..unsubscribe })
        }
        other => other,
    };
    packet.encode(version, out).ok().map(drop)
}

#[derive(Debug)]
pub(crate) struct MountPoint {
    prefix: Arc<str>,
    /// From CONNECT.
    version: Option<Version>,
    inbound: Stream,
    outbound: Stream,
}

impl MountPoint {
    pub fn new(prefix: &str) -> MountPoint {
        MountPoint {
            prefix: prefix.into(),
            version: None,
            inbound: Stream::default(),
            outbound: Stream::default(),
        }
    }

    /// Appends the client's bytes to `out`, with the prefix added.
    pub fn receive(&mut self, bytes: &[u8], out: &mut Vec<u8>) -> io::Result<()> {
        let MountPoint { prefix, version, inbound, .. } = self;
        inbound.feed(bytes, out, |header, start, out| match PacketType::of_first_byte(header.first) {
            Some(PacketType::Publish) => publish(header, start, out, |topic| [prefix.as_bytes(), topic]),
            Some(PacketType::Connect | PacketType::Subscribe | PacketType::Unsubscribe) => {
                if header.total() > MAX_BUFFERED_BYTES {
                    return Err(invalid("with a mount point, only PUBLISH can exceed 256 KiB"));
                }
                let Ok(Some(frame)) = codec::cut(start, u32::MAX) else {
                    return Ok(Step::Need(header.total()));
                };
                let Ok(packet) = codec::decode(&frame, version.unwrap_or(Version::V5)) else {
                    return Ok(unchanged(header.total(), start, out));
                };
                if let Packet::Connect(connect) = &packet {
                    version.get_or_insert(connect.version);
                }
                encode_mounted(prefix, packet, version.unwrap_or(Version::V5), out)
                    .map(|()| Step::Pass(0))
                    .ok_or_else(|| invalid("a topic is too long for the mount point"))
            }
            _ => Ok(unchanged(header.total(), start, out)),
        })
    }

    /// Appends the broker's bytes to `out`, with the prefix removed.
    pub fn send(&mut self, bytes: &[u8], out: &mut Vec<u8>) -> io::Result<()> {
        let prefix = self.prefix.as_bytes();
        self.outbound.feed(bytes, out, |header, start, out| match PacketType::of_first_byte(header.first) {
            Some(PacketType::Publish) => publish(header, start, out, |topic| {
                [topic.strip_prefix(prefix).filter(|rest| !rest.is_empty()).unwrap_or(topic), &[]]
            }),
            _ => Ok(unchanged(header.total(), start, out)),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(text: &str) -> Vec<u8> {
        [&(text.len() as u16).to_be_bytes(), text.as_bytes()].concat()
    }

    fn packet(first: u8, body: &[&[u8]]) -> Vec<u8> {
        let body = body.concat();
        let length = if body.len() < 128 {
            vec![body.len() as u8]
        } else {
            vec![body.len() as u8 | 0x80, (body.len() >> 7) as u8]
        };
        [vec![first], length, body].concat()
    }

    /// The payload makes the prefix lengthen the Remaining Length field.
    fn publishes(prefix: &str) -> Vec<u8> {
        let topic = text(&format!("{prefix}t"));
        [
            packet(0x32, &[&topic, &[0, 1], &[7; 121]]),
            packet(0x30, &[&text(""), b"alias"]),
            packet(0x30, &[&topic]),
        ]
        .concat()
    }

    fn from_client(prefix: &str) -> Vec<u8> {
        let topic = |name: &str| text(&format!("{prefix}{name}"));
        let connect =
            packet(0x10, &[&text("MQTT"), &[4, 0x06, 0, 60], &text("id"), &topic("will"), &text("bye")]);
        let subscribe =
            packet(0x82, &[&[0, 2], &topic("#"), &[1], &text(&format!("$share/g/{prefix}a/+")), &[0]]);
        [connect, subscribe, publishes(prefix), packet(0xC0, &[]), packet(0xA2, &[&[0, 3], &topic("#")])]
            .concat()
    }

    #[test]
    fn every_topic_gets_and_loses_the_prefix_however_the_bytes_are_split() {
        for size in [1, 2, 7, 1000] {
            let (mut mount, mut received, mut sent) = (MountPoint::new("site/"), Vec::new(), Vec::new());
            from_client("")
                .chunks(size)
                .for_each(|part| mount.receive(part, &mut received).expect("valid packets"));
            publishes("site/")
                .chunks(size)
                .for_each(|part| mount.send(part, &mut sent).expect("valid packets"));
            assert_eq!((received, sent), (from_client("site/"), publishes("")));
        }
    }

    #[test]
    fn malformed_packets_pass_unchanged_and_an_oversized_subscribe_is_refused() {
        for bytes in
            [&[0x30, 1, 0][..], &[0x30, 3, 0, 9, b't'], &[0x82, 1, 0], &[0x30, 0xFF, 0xFF, 0xFF, 0xFF, 1, 2]]
        {
            let mut out = Vec::new();
            MountPoint::new("site/").receive(bytes, &mut out).expect("no error");
            assert_eq!(out, bytes);
        }
        assert!(MountPoint::new("site/").receive(&[0x82, 0xFF, 0xFF, 0x7F], &mut Vec::new()).is_err());
    }
}
