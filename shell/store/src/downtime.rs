//! The file that remembers when the store was closed or a tenant suspended, so that mast's own retention does not count
//! that time.
//!
//! It has a CRC-32, a time at which the store was still open, the start and end of each outage, and then the name and
//! suspensions of each tenant. Lists and names begin with their length. Numbers are little-endian, and times are steady time.

use super::files::Files;
use super::segment::read_whole;
use bytes::{Buf, BufMut};
use mast_core::time::Wall;
use mast_core::timeline::{Downtime, Outage};
use std::io;

const FILE: &str = "downtime";
/// Every version removes a file with this name when it opens the store.
const NEW_FILE: &str = "spare-downtime";
/// A shorter outage is ignored.
pub(super) const MIN_OUTAGE_MS: u64 = 500;
/// How often the file is renewed. If an idle node crashes, up to this much of its uptime counts as downtime.
pub(super) const HEARTBEAT_MS: u64 = 3_600_000;

/// The contents of the file.
#[derive(Default)]
pub(super) struct DowntimeFile {
    open_at: Wall,
    downtime: Downtime,
}

impl DowntimeFile {
    /// `None` if the file is damaged.
    fn read(files: &dyn Files) -> Option<DowntimeFile> {
        let raw = match files.open(FILE) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Some(DowntimeFile::default()),
            file => read_whole(&*file.ok()?, None).ok()?,
        };
        let (checksum, body) = raw.split_first_chunk::<4>()?;
        if *checksum != crc32fast::hash(body).to_le_bytes() {
            return None;
        }
        DowntimeFile::decode(body)
    }

    fn decode(mut body: &[u8]) -> Option<DowntimeFile> {
        let open_at = Wall(body.try_get_u64_le().ok()?);
        let mut downtime = Downtime::default();
        for _ in 0..body.try_get_u32_le().ok()? {
            downtime.add(take_outage(&mut body)?);
        }
        while !body.is_empty() {
            let length = body.try_get_u32_le().ok()?;
            let (name, rest) = body.split_at_checked(length as usize)?;
            let tenant = std::str::from_utf8(name).ok()?;
            body = rest;
            for _ in 0..body.try_get_u32_le().ok()? {
                downtime.add_suspension(tenant, take_outage(&mut body)?);
            }
        }
        Some(DowntimeFile { open_at, downtime })
    }

    fn encode(&self) -> Vec<u8> {
        let mut body = Vec::new();
        body.put_u64_le(self.open_at.0);
        put_outages(&mut body, self.downtime.outages());
        for (tenant, suspensions) in self.downtime.suspensions() {
            body.put_u32_le(tenant.len() as u32);
            body.put_slice(tenant.as_bytes());
            put_outages(&mut body, suspensions);
        }
        [&crc32fast::hash(&body).to_le_bytes()[..], &body].concat()
    }

    /// Returns the file, and the downtime with the outage that ends `now`. A new store has no `last_write`.
    pub fn resume(files: &dyn Files, last_write: Option<Wall>, now: Wall) -> (DowntimeFile, Downtime) {
        let Some(stored) = DowntimeFile::read(files) else {
            mast_base::warn!(
                file = files.describe(FILE),
                "the record of downtime is damaged; the retention of offline sessions and queues starts again"
            );
            let mut downtime = Downtime::default();
            downtime.add(Outage { from: Wall(0), until: now });
            return (DowntimeFile::default(), downtime);
        };
        let mut downtime = stored.downtime.clone();
        let from = last_write.map_or(now, |written| written.max(stored.open_at));
        if now.millis_since(from) >= MIN_OUTAGE_MS {
            downtime.add(Outage { from, until: now });
        }
        // The journal's new segment records this start.
        (DowntimeFile { open_at: now, downtime: stored.downtime }, downtime)
    }

    /// Writes the file if the downtime has changed, or if it is at least `interval_ms` old.
    pub fn renew(
        &mut self,
        files: &dyn Files,
        downtime: &Downtime,
        now: Wall,
        interval_ms: u64,
    ) -> io::Result<()> {
        if self.downtime == *downtime && now.millis_since(self.open_at) < interval_ms {
            return Ok(());
        }
        let renewed = DowntimeFile { open_at: now, downtime: downtime.clone() };
        write(files, &renewed.encode())?;
        *self = renewed;
        Ok(())
    }
}

fn put_outages(body: &mut Vec<u8>, outages: &[Outage]) {
    body.put_u32_le(outages.len() as u32);
    for outage in outages {
        body.put_u64_le(outage.from.0);
        body.put_u64_le(outage.until.0);
    }
}

fn take_outage(body: &mut &[u8]) -> Option<Outage> {
    Some(Outage { from: Wall(body.try_get_u64_le().ok()?), until: Wall(body.try_get_u64_le().ok()?) })
}

fn write(files: &dyn Files, raw: &[u8]) -> io::Result<()> {
    let file = files.create(NEW_FILE)?;
    file.write_at(raw, 0)?;
    file.sync_data()?;
    files.rename(NEW_FILE, FILE)?;
    files.sync_dir()
}

/// Copies the file for a salvage. Damage stays visible, so that the copy expires nothing early.
pub(super) fn copy(from: &dyn Files, to: &dyn Files) -> io::Result<()> {
    match DowntimeFile::read(from) {
        Some(stored) if stored.downtime == Downtime::default() => Ok(()),
        Some(stored) => write(to, &stored.encode()),
        None => write(to, b"damaged"),
    }
}
