//! The stored form of hourly usage.
//!
//! A record holds what one process measured during one hour, for the tenants of one *bucket*. Its figures are totals,
//! and only that process writes it, so storing it again never counts anything twice.
//!
//! The records are no admin objects, because every node keeps those in memory. They are in `Space::Window`, which has no
//! other use, under the broker's own tenant name. No node follows such keys, and older versions ignore them.

use bytes::Bytes;
use mast_core::store::key::{Key, Space};
use mast_core::tenant::registry::OWN;

pub const HOUR_MS: u64 = 3_600_000;
/// Tenants are divided into this many buckets, so that a query for one tenant reads a fraction of the records.
pub const BUCKETS: u8 = 16;
/// Open connections are noted this many times per hour, at the same instants on all nodes.
pub const CONNECTION_SLOTS: usize = 60;
/// Storage is averaged over this many intervals per hour.
pub const STORAGE_SLOTS: usize = 12;
const PREFIX: &str = "usage-";
const FORMAT: u8 = 1;

pub fn bucket_of(tenant: &str) -> u8 {
    (crc32fast::hash(tenant.as_bytes()) % u32::from(BUCKETS)) as u8
}

/// The first part of the keys of an hour and a bucket. These names sort by hour.
pub fn group_name(hour: u32, bucket: u8) -> String {
    format!("{PREFIX}{hour:08}-{bucket:x}")
}

/// The start of all keys whose first part starts with `group`.
pub fn key_prefix(group: Option<&str>) -> Key {
    Key::new(Space::Window, OWN, &[group.unwrap_or(PREFIX).as_bytes()])
}

/// Whether an encoded key is that of a usage record.
pub fn is_key(raw: &[u8]) -> bool {
    raw.first() == Some(&(Space::Window as u8)) && raw.starts_with(key_prefix(None).as_bytes())
}

/// The parts of a record's key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RecordId {
    /// Hours since the epoch.
    pub hour: u32,
    pub bucket: u8,
    /// A hash of the edge's name; 0 on a single node.
    pub node: u32,
    /// Differs each time that a process enters an hour.
    pub writer: u64,
}

impl RecordId {
    pub fn key(self) -> Key {
        let writer = format!("{:08x}-{:016x}", self.node, self.writer);
        Key::new(Space::Window, OWN, &[group_name(self.hour, self.bucket).as_bytes(), writer.as_bytes()])
    }

    pub fn parse(key: &Key) -> Option<RecordId> {
        let (Space::Window, OWN, rest) = key.split()? else { return None };
        let mut parts = std::str::from_utf8(rest).ok()?.strip_prefix(PREFIX)?.split(['-', '\0']);
        let id = RecordId {
            hour: parts.next()?.parse().ok()?,
            bucket: u8::from_str_radix(parts.next()?, 16).ok()?,
            node: u32::from_str_radix(parts.next()?, 16).ok()?,
            writer: u64::from_str_radix(parts.next()?, 16).ok()?,
        };
        (id.key() == *key).then_some(id)
    }
}

/// The figures that add up across processes and hours.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    pub connection_millis: u64,
    pub messages_in: u64,
    pub messages_out: u64,
    pub bytes_in: u64,
    pub bytes_out: u64,
}

impl Counts {
    /// Combines the corresponding figures of two values.
    pub fn zip(self, other: Counts, combine: fn(u64, u64) -> u64) -> Counts {
        Counts {
            connection_millis: combine(self.connection_millis, other.connection_millis),
            messages_in: combine(self.messages_in, other.messages_in),
            messages_out: combine(self.messages_out, other.messages_out),
            bytes_in: combine(self.bytes_in, other.bytes_in),
            bytes_out: combine(self.bytes_out, other.bytes_out),
        }
    }
}

/// One tenant's figures in a record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Figures {
    pub counts: Counts,
    pub peak_connections: u64,
    pub peak_storage: u64,
    /// The open connections at the end of each minute.
    pub connections: [u32; CONNECTION_SLOTS],
    /// The mean of the stored bytes in each interval.
    pub storage: [u64; STORAGE_SLOTS],
}

impl Default for Figures {
    fn default() -> Figures {
        Figures {
            counts: Counts::default(),
            peak_connections: 0,
            peak_storage: 0,
            connections: [0; CONNECTION_SLOTS],
            storage: [0; STORAGE_SLOTS],
        }
    }
}

/// A tenant's name and creation time. The time tells it from other tenants that have had the name; it is 0 for a tenant
/// of the configuration file.
pub type Owner<Name = String> = (Name, u64);

fn put_number(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

/// Writes each run of equal values as its length and the value.
fn put_series<T: Copy + PartialEq + Into<u64>>(out: &mut Vec<u8>, series: &[T]) {
    for run in series.chunk_by(T::eq) {
        put_number(out, run.len() as u64);
        put_number(out, run[0].into());
    }
}

/// Encodes a record: the format, `samples` and the rows. Numbers are LEB128. `samples` is higher in each later version
/// of the record.
pub fn encode<'a>(samples: u64, rows: impl Iterator<Item = (&'a Owner, &'a Figures)>) -> Bytes {
    let mut out = vec![FORMAT];
    put_number(&mut out, samples);
    for ((name, created), figures) in rows {
        put_number(&mut out, name.len() as u64);
        out.extend_from_slice(name.as_bytes());
        let Figures { counts, peak_connections, peak_storage, connections, storage } = figures;
        let Counts { connection_millis, messages_in, messages_out, bytes_in, bytes_out } = counts;
        [
            created,
            connection_millis,
            messages_in,
            messages_out,
            bytes_in,
            bytes_out,
            peak_connections,
            peak_storage,
        ]
        .into_iter()
        .for_each(|number| put_number(&mut out, *number));
        put_series(&mut out, connections);
        put_series(&mut out, storage);
    }
    out.into()
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("a usage record is damaged, or was written by a newer version")]
pub struct Unreadable;

/// Decodes a record, one row at a time.
pub struct Decoder<'a> {
    rest: &'a [u8],
    samples: u64,
}

impl<'a> Decoder<'a> {
    pub fn new(record: &'a [u8]) -> Result<Decoder<'a>, Unreadable> {
        let mut decoder = Decoder { rest: record.strip_prefix(&[FORMAT]).ok_or(Unreadable)?, samples: 0 };
        decoder.samples = decoder.number().ok_or(Unreadable)?;
        Ok(decoder)
    }

    pub const fn samples(&self) -> u64 {
        self.samples
    }

    /// `None` at the end of the record.
    pub fn next_row(&mut self) -> Result<Option<(Owner<&'a str>, Figures)>, Unreadable> {
        if self.rest.is_empty() { Ok(None) } else { self.row().map(Some).ok_or(Unreadable) }
    }

    fn number(&mut self) -> Option<u64> {
        let mut number = 0;
        for shift in (0..u64::BITS).step_by(7) {
            let byte = *self.rest.split_off_first()?;
            number |= u64::from(byte & 0x7F) << shift;
            if byte < 0x80 {
                return Some(number);
            }
        }
        None
    }

    fn series<T: Copy + Default + TryFrom<u64>, const N: usize>(&mut self) -> Option<[T; N]> {
        let mut series = [T::default(); N];
        let mut unfilled = &mut series[..];
        while !unfilled.is_empty() {
            let run = unfilled.split_off_mut(..usize::try_from(self.number()?).ok()?)?;
            run.fill(T::try_from(self.number()?).ok()?);
        }
        Some(series)
    }

    fn row(&mut self) -> Option<(Owner<&'a str>, Figures)> {
        let len = usize::try_from(self.number()?).ok()?;
        let owner = (std::str::from_utf8(self.rest.split_off(..len)?).ok()?, self.number()?);
        let figures = Figures {
            counts: Counts {
                connection_millis: self.number()?,
                messages_in: self.number()?,
                messages_out: self.number()?,
                bytes_in: self.number()?,
                bytes_out: self.number()?,
            },
            peak_connections: self.number()?,
            peak_storage: self.number()?,
            connections: self.series()?,
            storage: self.series()?,
        };
        Some((owner, figures))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_usage_record_round_trips_and_a_truncated_row_is_refused() {
        let id = RecordId { hour: 499_000, bucket: 15, node: 7, writer: u64::MAX };
        assert!(is_key(id.key().as_bytes()));
        assert_eq!(RecordId::parse(&id.key()), Some(id));
        let mut figures = Figures { peak_storage: u64::MAX, ..Figures::default() };
        (figures.counts.bytes_out, figures.connections[7], figures.storage[11]) = (300, 9, 1 << 40);
        let record = encode(3, [(&("acme".to_owned(), 5), &figures)].into_iter());
        let mut decoder = Decoder::new(&record).expect("a header");
        assert_eq!((decoder.samples(), decoder.next_row()), (3, Ok(Some((("acme", 5), figures)))));
        assert_eq!(decoder.next_row(), Ok(None));
        for len in 3..record.len() {
            assert_eq!(Decoder::new(&record[..len]).expect("a header").next_row(), Err(Unreadable));
        }
    }
}
