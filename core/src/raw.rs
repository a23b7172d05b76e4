//! Big-endian encoding of integers, strings and positions, for stored records and inter-node messages.

use crate::identity::{Attributes, Claims};
use crate::store::position::{Partition, Position, Seq};
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::net::IpAddr;

/// Appends integers and strings.
#[derive(Default)]
pub(crate) struct Out(pub Vec<u8>);

impl Out {
    pub fn u8(&mut self, v: u8) {
        self.0.push(v);
    }
    pub fn u16(&mut self, v: u16) {
        self.0.extend_from_slice(&v.to_be_bytes());
    }
    pub fn u32(&mut self, v: u32) {
        self.0.extend_from_slice(&v.to_be_bytes());
    }
    pub fn u64(&mut self, v: u64) {
        self.0.extend_from_slice(&v.to_be_bytes());
    }
    pub fn bytes(&mut self, v: &[u8]) {
        self.u32(v.len() as u32);
        self.0.extend_from_slice(v);
    }
    pub fn position(&mut self, v: &Position) {
        let entries: Vec<_> = v.iter().collect();
        self.u16(entries.len() as u16);
        for (partition, seq) in entries {
            self.u16(partition.0);
            self.u64(seq.0);
        }
    }

    pub fn claims(&mut self, claims: &Claims) {
        self.u8(u8::from(claims.superuser));
        let attributes = claims.attributes.as_deref().into_iter().flatten();
        self.u32(attributes.clone().count() as u32);
        for (name, value) in attributes {
            self.bytes(name.as_bytes());
            self.bytes(value.as_bytes());
        }
        let groups = claims.groups.as_deref().unwrap_or_default();
        self.u32(groups.len() as u32);
        for group in groups {
            self.bytes(group.as_bytes());
        }
        match claims.source {
            None => self.bytes(&[]),
            Some(IpAddr::V4(ip)) => self.bytes(&ip.octets()),
            Some(IpAddr::V6(ip)) => self.bytes(&ip.octets()),
        }
    }
}

/// Reads what `Out` wrote. Methods return `None` if the input is truncated.
pub(crate) struct In<'a>(pub &'a [u8]);

impl<'a> In<'a> {
    pub fn take(&mut self, n: usize) -> Option<&'a [u8]> {
        let (head, tail) = self.0.split_at_checked(n)?;
        self.0 = tail;
        Some(head)
    }
    pub fn u8(&mut self) -> Option<u8> {
        self.take(1).map(|b| b[0])
    }
    pub fn u16(&mut self) -> Option<u16> {
        self.take(2).and_then(|b| b.try_into().ok()).map(u16::from_be_bytes)
    }
    pub fn u32(&mut self) -> Option<u32> {
        self.take(4).and_then(|b| b.try_into().ok()).map(u32::from_be_bytes)
    }
    pub fn u64(&mut self) -> Option<u64> {
        self.take(8).and_then(|b| b.try_into().ok()).map(u64::from_be_bytes)
    }
    pub fn bytes(&mut self) -> Option<&'a [u8]> {
        let len = self.u32()?;
        self.take(len as usize)
    }
    pub fn str(&mut self) -> Option<&'a str> {
        core::str::from_utf8(self.bytes()?).ok()
    }
    pub fn position(&mut self) -> Option<Position> {
        let n = self.u16()?;
        let mut position = Position::start();
        for _ in 0..n {
            let partition = Partition(self.u16()?);
            position.raise(partition, Seq(self.u64()?));
        }
        Some(position)
    }
    pub fn claims(&mut self) -> Option<Claims> {
        let superuser = self.u8()? != 0;
        let mut attributes = Attributes::new();
        for _ in 0..self.u32()? {
            let name = Box::from(self.str()?);
            attributes.insert(name, Box::from(self.str()?));
        }
        let mut groups: Vec<Box<str>> = Vec::new();
        for _ in 0..self.u32()? {
            groups.push(Box::from(self.str()?));
        }
        Some(Claims {
            superuser,
            attributes: (!attributes.is_empty()).then(|| Arc::new(attributes)),
            groups: (!groups.is_empty()).then(|| groups.into()),
            source: match self.bytes()? {
                [] => None,
                raw => Some(match raw.len() {
                    4 => IpAddr::from(<[u8; 4]>::try_from(raw).ok()?),
                    16 => IpAddr::from(<[u8; 16]>::try_from(raw).ok()?),
                    _ => return None,
                }),
            },
        })
    }
    pub fn end<T>(self, value: T) -> Option<T> {
        self.0.is_empty().then_some(value)
    }
}
