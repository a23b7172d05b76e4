//! Parses mosquitto.db, versions 5 and 6. Chunks are C structures with their padding. Fields of 16 and 32 bits are
//! big-endian; those of 64 bits are in the writer's byte order, which is assumed to be little-endian.

use super::{Database, Message, Progress, Queued};
use bytes::{Buf, Bytes};

const MAGIC: &[u8] = b"\x00\xB5\x00mosquitto db\x00\x00\x00\x00";

const CONFIGURATION: u32 = 1;
const MESSAGE: u32 = 2;
const QUEUED: u32 = 3;
const RETAINED: u32 = 4;
const SUBSCRIPTION: u32 = 5;
const CLIENT: u32 = 6;

struct Reader(Bytes);

impl Reader {
    fn bytes(&mut self, len: impl TryInto<usize>) -> Option<Bytes> {
        len.try_into().ok().filter(|len| *len <= self.0.len()).map(|len| self.0.split_to(len))
    }

    fn text(&mut self, len: u16) -> Option<String> {
        String::from_utf8(self.bytes(len)?.into()).ok()
    }

    fn u8(&mut self) -> Option<u8> {
        self.0.try_get_u8().ok()
    }

    fn u16(&mut self) -> Option<u16> {
        self.0.try_get_u16().ok()
    }

    fn u32(&mut self) -> Option<u32> {
        self.0.try_get_u32().ok()
    }

    fn u64(&mut self) -> Option<u64> {
        self.0.try_get_u64_le().ok()
    }
}

pub(super) fn read(file: &Bytes, progress: &mut dyn FnMut(Progress)) -> Result<Database, String> {
    let mut database = Database::default();
    // Mosquitto also accepts an empty file.
    if file.is_empty() {
        return Ok(database);
    }
    let mut rest = Reader(file.clone());
    let version = rest.bytes(MAGIC.len()).filter(|start| start[..15] == MAGIC[..15]).and_then(|_| rest.u32());
    let version = match version.ok_or("not a Mosquitto database")? {
        version @ (5 | 6) => version,
        version @ ..5 => {
            return Err(format!(
                "format {version} is too old; start and stop Mosquitto 2.0 once to convert it"
            ));
        }
        version => return Err(format!("format {version} is newer than this version of mast knows")),
    };
    while !rest.0.is_empty() {
        let offset = file.len() - rest.0.len();
        progress(Progress { what: "reading the database", done: offset as u64, total: file.len() as u64 });
        let header = rest.u32().zip(rest.u32());
        let chunk =
            header.and_then(|(kind, len)| add(&mut database, version, kind, Reader(rest.bytes(len)?)));
        chunk.ok_or_else(|| format!("damaged or cut off at byte {offset}"))?;
    }
    Ok(database)
}

fn add(database: &mut Database, version: u32, kind: u32, mut chunk: Reader) -> Option<()> {
    match kind {
        CONFIGURATION => {}
        MESSAGE => {
            let (id, message) = message(chunk)?;
            database.messages.insert(id, message);
        }
        QUEUED => {
            let (message, packet_id, id_len) = (chunk.u64()?, chunk.u16()?, chunk.u16()?);
            let (qos, state, _flags, direction) = (chunk.u8()?, chunk.u8()?, chunk.u8()?, chunk.u8()?);
            let client = database.clients.entry(chunk.text(id_len)?).or_default();
            client.queue.push(Queued { message, outbound: direction == 1, packet_id, qos, state });
        }
        RETAINED => database.retained.push(chunk.u64()?),
        SUBSCRIPTION => {
            let (id, id_len, topic_len) = (chunk.u32()?, chunk.u16()?, chunk.u16()?);
            let (qos, options, _padding) = (chunk.u8()?, chunk.u8()?, chunk.u16()?);
            let client = database.clients.entry(chunk.text(id_len)?).or_default();
            client.subscriptions.push((chunk.text(topic_len)?, options & !3 | qos, id));
        }
        CLIENT => {
            let (expires, interval, _last_packet_id, id_len) =
                (chunk.u64()?, chunk.u32()?, chunk.u16()?, chunk.u16()?);
            let (_port, user_len, _padding) =
                if version == 6 { (chunk.u16()?, chunk.u16()?, chunk.u32()?) } else { (0, 0, 0) };
            let client = database.clients.entry(chunk.text(id_len)?).or_default();
            client.user = Some(chunk.text(user_len)?).filter(|user| !user.is_empty());
            (client.expires, client.expiry_interval) = (expires.cast_signed(), interval);
        }
        _ => return None,
    }
    Some(())
}

fn message(mut chunk: Reader) -> Option<(u64, Message)> {
    let (id, expires, payload_len, _packet_id) = (chunk.u64()?, chunk.u64()?, chunk.u32()?, chunk.u16()?);
    let (id_len, user_len, topic_len, port) = (chunk.u16()?, chunk.u16()?, chunk.u16()?, chunk.u16()?);
    let (qos, retain) = (chunk.u8()?, chunk.u8()? != 0);
    let client_id = chunk.text(id_len)?;
    let user = Some(chunk.text(user_len)?).filter(|user| !user.is_empty());
    let (topic, payload) = (chunk.text(topic_len)?, chunk.bytes(payload_len)?);
    // Skip the property length, a Variable Byte Integer. The properties fill the rest of the chunk.
    while chunk.u8().is_some_and(|byte| byte >= 0x80) {}
    let expires = expires.cast_signed();
    Some((id, Message { topic, payload, properties: chunk.0, qos, retain, expires, client_id, user, port }))
}
