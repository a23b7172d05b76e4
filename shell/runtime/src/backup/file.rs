//! The backup file: a header, and frames that end with a checksum of everything before it. See docs/adr/0008.

use aws_lc_rs::digest::{Context, SHA256};
use bytes::{Buf, BufMut, Bytes};
use mast_core::ids::{SessionUid, TenantId};
use mast_core::message::{Message, MessageParts, QoS};
use mast_core::store::key::{Key, Space};
use mast_core::store::position::Seq;
use mast_core::time::Wall;
use mast_store::export::Logged;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, Read, Write};
use std::sync::Arc;

const MAGIC: &[u8; 8] = b"MASTBACK";
/// In format 2, messages can have an origin, and streams have a history. In 4, an origin can have optional fields.
const FORMAT: u32 = 4;
/// The first bytes of a compressed file, and the program that unpacks it.
const COMPRESSED: [(&[u8], &str); 4] =
    [(b"\x1f\x8b", "gzip"), (b"\x28\xb5\x2f\xfd", "zstd"), (b"\xfd7zXZ", "xz"), (b"BZh", "bzip2")];

const MANIFEST: u8 = 1;
const OBJECT: u8 = 2;
const TENANT: u8 = 3;
const RECORD: u8 = 4;
const LOGGED: u8 = 5;
const LOST: u8 = 6;
const RETAINED: u8 = 7;
const END: u8 = 8;
const FAILED: u8 = 9;
const HISTORY: u8 = 10;

const RETAIN_FLAG: u8 = 1 << 2;
const EXPIRES: u8 = 1 << 3;
/// The largest MQTT packet, with room for the list of its readers.
const MAX_FRAME: u32 = 300 << 20;

#[derive(Debug, thiserror::Error)]
pub enum FileError {
    #[error("it is not a mast backup")]
    NotABackup,
    #[error("it is compressed; unpack it with `{0} -d` first")]
    Compressed(&'static str),
    #[error("it has backup format {0}, but this version reads up to format {FORMAT}; use a newer mast")]
    Newer(u32),
    #[error("the backup is truncated after {0} bytes")]
    Truncated(u64),
    #[error("the backup is corrupt: {0}")]
    Corrupt(String),
    #[error("the broker could not complete the backup: {0}")]
    Failed(String),
    #[error(transparent)]
    Io(#[from] io::Error),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    pub created_ms: u64,
    /// The version of mast that wrote it.
    pub version: String,
    /// Set for the backup of one tenant.
    pub tenant: Option<String>,
    /// Set for a whole backup of a single node, or of a cluster that has grown from one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub connector_naming: Option<ConnectorNaming>,
    /// Empty in a backup of 0.1.5 or earlier.
    #[serde(default)]
    pub queue_limits: QueueLimitsByTenant,
}

/// For each tenant, the limits of queued messages that the source enforced, by their names.
pub type QueueLimitsByTenant = BTreeMap<String, BTreeMap<String, u64>>;

/// The source of the default identities that connectors have at their targets, such as a bridge's client ID.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConnectorNaming {
    /// The name of the single node or cluster, which begins each identity.
    pub origin: String,
    /// The tenant whose name is left out.
    pub default_tenant: Option<String>,
}

/// In file order. The last four belong to the preceding [`Frame::Tenant`].
#[derive(Clone, Debug)]
pub enum Frame {
    Manifest(Manifest),
    /// An admin object.
    Object(Key, Bytes),
    Tenant(String),
    /// A record of a session or group.
    Record(Key, Bytes),
    /// A message of a stream.
    History(Arc<Message>),
    Logged(Logged),
    Retained(Seq, Arc<Message>),
}

fn put_message(body: &mut Vec<u8>, seq: Seq, message: &Message) {
    let flags = [(message.retain, RETAIN_FLAG), (message.expires.is_some(), EXPIRES)];
    body.put_u64(seq.0);
    body.put_u8(flags.into_iter().filter(|flag| flag.0).fold(message.qos as u8, |all, flag| all | flag.1));
    body.put_u64(message.publisher.0);
    message.expires.into_iter().for_each(|at| body.put_u64(at.0));
    put_part(body, message.topic().as_bytes());
    put_part(body, message.stored_props());
    put_part(body, message.payload());
}

fn put_part(body: &mut Vec<u8>, part: &[u8]) {
    body.put_u32(part.len() as u32);
    body.put_slice(part);
}

fn take_part<'a>(body: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = body.try_get_u32().ok()?;
    body.split_off(..length as usize)
}

fn take_message(body: &mut &[u8], tenant: TenantId) -> Option<(Seq, Arc<Message>)> {
    let (seq, flags) = (Seq(body.try_get_u64().ok()?), body.try_get_u8().ok()?);
    let parts = MessageParts {
        tenant,
        qos: QoS::from_bits(flags & 3)?,
        retain: flags & RETAIN_FLAG != 0,
        publisher: SessionUid(body.try_get_u64().ok()?),
        expires: if flags & EXPIRES == 0 { None } else { Some(Wall(body.try_get_u64().ok()?)) },
        topic: std::str::from_utf8(take_part(body)?).ok()?,
        props: take_part(body)?,
        payload: take_part(body)?,
    };
    let valid =
        (1..=usize::from(u16::MAX)).contains(&parts.topic.len()) && !parts.topic.contains(['+', '#', '\0']);
    valid.then(|| (seq, Message::new(&parts)))
}

impl Frame {
    /// Fills `body` and returns the frame's kind.
    fn encode(&self, body: &mut Vec<u8>) -> io::Result<u8> {
        Ok(match self {
            Frame::Manifest(manifest) => serde_json::to_writer(body, manifest).map(|()| MANIFEST)?,
            Frame::Object(key, value) | Frame::Record(key, value) => {
                put_part(body, key.as_bytes());
                body.put_slice(value);
                if matches!(self, Frame::Object(..)) { OBJECT } else { RECORD }
            }
            Frame::Tenant(name) => {
                body.put_slice(name.as_bytes());
                TENANT
            }
            Frame::Logged(Logged::Message(seq, message, only)) => {
                put_message(body, *seq, message);
                // The list ends with 0, which is not a session's ID, so that an empty list differs from no list.
                only.iter()
                    .flat_map(|readers| readers.iter().chain(&[SessionUid(0)]))
                    .for_each(|uid| body.put_u64(uid.0));
                LOGGED
            }
            Frame::Logged(Logged::Lost(count)) => {
                body.put_u64(*count);
                LOST
            }
            Frame::History(message) => {
                put_message(body, Seq(0), message);
                HISTORY
            }
            Frame::Retained(seq, message) => {
                put_message(body, *seq, message);
                RETAINED
            }
        })
    }

    fn decode(kind: u8, mut body: &[u8], tenant: TenantId) -> Option<Frame> {
        Some(match kind {
            MANIFEST => Frame::Manifest(serde_json::from_slice(body).ok()?),
            OBJECT | RECORD => {
                let key = Key::from_bytes(Bytes::copy_from_slice(take_part(&mut body)?))?;
                (if kind == OBJECT { Frame::Object } else { Frame::Record })(
                    key,
                    Bytes::copy_from_slice(body),
                )
            }
            TENANT => Frame::Tenant(std::str::from_utf8(body).ok()?.to_owned()),
            LOGGED => {
                let (seq, message) = take_message(&mut body, tenant)?;
                let readers = body.as_chunks().0.iter().map(|uid| SessionUid(u64::from_be_bytes(*uid)));
                let only = (!body.is_empty()).then(|| readers.filter(|uid| uid.0 != 0).collect());
                Frame::Logged(Logged::Message(seq, message, only))
            }
            LOST => Frame::Logged(Logged::Lost(body.try_get_u64().ok()?)),
            HISTORY => Frame::History(take_message(&mut body, tenant)?.1),
            RETAINED => {
                take_message(&mut body, tenant).map(|(seq, message)| Frame::Retained(seq, message))?
            }
            _ => return None,
        })
    }
}

pub(crate) struct Writer<W> {
    out: W,
    digest: Context,
    body: Vec<u8>,
}

impl<W: Write> Writer<W> {
    pub fn new(out: W) -> io::Result<Writer<W>> {
        let mut writer = Writer { out, digest: Context::new(&SHA256), body: Vec::new() };
        writer.put(MAGIC)?;
        writer.put(&FORMAT.to_be_bytes())?;
        Ok(writer)
    }

    fn put(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.digest.update(bytes);
        self.out.write_all(bytes)
    }

    fn put_frame(&mut self, kind: u8, body: &[u8]) -> io::Result<()> {
        self.put(&[kind])?;
        self.put(&(body.len() as u32).to_be_bytes())?;
        self.put(body)
    }

    pub fn write(&mut self, frame: &Frame) -> io::Result<()> {
        let mut body = std::mem::take(&mut self.body);
        body.clear();
        let kind = frame.encode(&mut body)?;
        self.put_frame(kind, &body)?;
        self.body = body;
        Ok(())
    }

    pub fn finish(mut self) -> io::Result<()> {
        self.put_frame(END, self.digest.clone().finish().as_ref())?;
        self.out.flush()
    }

    pub fn fail(mut self, error: &io::Error) -> io::Result<()> {
        self.put_frame(FAILED, error.to_string().as_bytes())?;
        self.out.flush()
    }
}

/// What has been read of a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Totals {
    pub tenants: u64,
    pub objects: u64,
    pub sessions: u64,
    pub queued_messages: u64,
    pub retained_messages: u64,
    #[serde(skip_serializing_if = "is_zero")]
    pub history_messages: u64,
    /// Messages of queues and streams that the store had already lost to a limit or to damage.
    pub lost_messages: u64,
    pub bytes: u64,
}

const fn is_zero(count: &u64) -> bool {
    *count == 0
}

impl fmt::Display for Totals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Totals {
            tenants,
            objects,
            sessions,
            queued_messages,
            retained_messages,
            lost_messages,
            bytes,
            ..
        } = self;
        write!(
            f,
            "tenants: {tenants}, admin objects: {objects}, sessions: {sessions}, queued messages: {queued_messages}, \
             retained messages: {retained_messages}, bytes: {bytes}"
        )?;
        if self.history_messages > 0 {
            write!(f, ", messages of streams: {}", self.history_messages)?;
        }
        if *lost_messages > 0 {
            write!(
                f,
                "; the store had already lost {lost_messages} messages of queues or streams to limits or damage"
            )?;
        }
        Ok(())
    }
}

pub struct Reader<R> {
    input: R,
    digest: Context,
    body: Vec<u8>,
    /// The kind of the previous frame, which determines the kinds that may follow.
    previous: u8,
    totals: Totals,
}

impl<R: Read> Reader<R> {
    pub fn new(input: R) -> Result<Reader<R>, FileError> {
        let mut reader = Reader {
            input,
            digest: Context::new(&SHA256),
            body: Vec::new(),
            previous: 0,
            totals: Totals::default(),
        };
        let read = reader.fill(MAGIC.len() as u32).map(drop);
        if !MAGIC.starts_with(&reader.body) {
            let compressed = COMPRESSED.iter().find(|(magic, _)| reader.body.starts_with(magic));
            return Err(
                compressed.map_or(FileError::NotABackup, |(_, program)| FileError::Compressed(program))
            );
        }
        read?;
        match reader.fill(4)?.get_u32() {
            1..=FORMAT => Ok(reader),
            0 => Err(FileError::NotABackup),
            newer => Err(FileError::Newer(newer)),
        }
    }

    /// Reads the next bytes into `body`, which grows only as they arrive.
    fn fill(&mut self, length: u32) -> Result<&[u8], FileError> {
        self.body.clear();
        self.totals.bytes += self.input.by_ref().take(length.into()).read_to_end(&mut self.body)? as u64;
        if self.body.len() < length as usize {
            return Err(FileError::Truncated(self.totals.bytes));
        }
        self.digest.update(&self.body);
        Ok(&self.body)
    }

    pub const fn totals(&self) -> &Totals {
        &self.totals
    }

    /// The next frame, or `None` once the checksum has matched. A message is given the ID `tenant`.
    pub fn next(&mut self, tenant: TenantId) -> Result<Option<Frame>, FileError> {
        // Only the checksum's own frame is not covered.
        let (offset, before) = (self.totals.bytes, self.digest.clone());
        let corrupt = |what| FileError::Corrupt(format!("{what} at offset {offset}"));
        let mut head = self.fill(5)?;
        let (kind, length) = (head.get_u8(), head.get_u32());
        let in_order = match kind {
            MANIFEST => self.previous == 0,

            RECORD => matches!(self.previous, TENANT | RECORD),
            HISTORY | LOGGED | LOST | RETAINED => self.previous >= TENANT,
            OBJECT | TENANT | END | FAILED => self.previous > 0,
            _ => false,
        };
        if !in_order || length > MAX_FRAME {
            return Err(corrupt("an unexpected frame"));
        }
        // A stream's object can be repeated as the end of its history.
        self.previous = if kind == OBJECT && self.previous >= TENANT { HISTORY } else { kind };
        let body = self.fill(length)?;
        let frame = match kind {
            FAILED => return Err(FileError::Failed(body.escape_ascii().to_string())),
            END if body != before.finish().as_ref() => return Err(corrupt("the checksum does not match")),
            END if self.input.read(&mut [0])? > 0 => return Err(corrupt("data follows the end")),
            END => return Ok(None),
            _ => Frame::decode(kind, &self.body, tenant).ok_or_else(|| corrupt("a malformed frame"))?,
        };
        let totals = &mut self.totals;
        match &frame {
            Frame::Manifest(_) => {}
            Frame::Object(key, _) => {
                totals.objects += u64::from(self.previous == OBJECT && key.space() == Some(Space::Admin))
            }
            Frame::Tenant(_) => totals.tenants += 1,
            Frame::Record(key, _) => totals.sessions += u64::from(key.space() == Some(Space::Session)),
            Frame::History(_) => totals.history_messages += 1,
            Frame::Logged(Logged::Message(..)) => totals.queued_messages += 1,
            Frame::Logged(Logged::Lost(count)) => {
                totals.lost_messages = totals.lost_messages.saturating_add(*count)
            }
            Frame::Retained(_, message) => {
                totals.retained_messages += u64::from(!message.payload().is_empty())
            }
        }
        Ok(Some(frame))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::assert_matches;

    fn read(file: &[u8]) -> Result<Vec<String>, FileError> {
        let (mut reader, mut frames) = (Reader::new(file)?, Vec::new());
        while let Some(frame) = reader.next(TenantId(0))? {
            frames.push(format!("{frame:?}"));
        }
        Ok(frames)
    }

    #[test]
    fn frames_round_trip_and_every_truncation_or_bit_flip_is_rejected() {
        let message = Message::new(&MessageParts {
            tenant: TenantId(0),
            qos: QoS::ExactlyOnce,
            retain: true,
            expires: Some(Wall(9)),
            publisher: SessionUid(7),
            topic: "a/b",
            props: &[1, 1],
            payload: b"x",
        });
        let logged = |only| Frame::Logged(Logged::Message(Seq(3), Arc::clone(&message), only));
        let frames = [
            Frame::Manifest(Manifest::default()),
            Frame::Object(Key::new(Space::Admin, "_sys", &[b"mark"]), "{}".into()),
            Frame::Tenant("t".to_owned()),
            Frame::Record(Key::new(Space::Session, "t", &[b"c"]), "v".into()),
            logged(None),
            logged(Some([].into())),
            logged(Some([SessionUid(5)].into())),
            Frame::Logged(Logged::Lost(2)),
            Frame::Retained(Seq(4), Arc::clone(&message)),
        ];
        let mut file = Vec::new();
        let mut writer = Writer::new(&mut file).unwrap();
        frames.iter().for_each(|frame| writer.write(frame).unwrap());
        writer.finish().unwrap();
        assert_eq!(read(&file).unwrap(), frames.map(|frame| format!("{frame:?}")));
        for at in 0..file.len() {
            assert_matches!(read(&file[..at]), Err(FileError::Truncated(_)), "{at}");
            for bit in 0..8 {
                let mut changed = file.clone();
                changed[at] ^= 1 << bit;
                assert!(read(&changed).is_err(), "{at} {bit}");
            }
        }
        assert!(read(&[&file[..], b"x"].concat()).is_err());
    }
}
