//! Serialization for recordings: one trait, and macros that list a type's fields. Adding a field to a type
//! without listing it is a compile error.
//!
//! This is not a derive because payloads and secrets must be kept out of recordings. Their types omit them in
//! their own encoding, so a caller cannot forget to.

use crate::ids::TenantId;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;
use core::any::{Any, TypeId};
use core::hash::Hash;
use foldhash::fast::FixedState;
use hashbrown::HashMap;
use smallvec::SmallVec;

/// The filler for each byte that a recording omits.
pub(crate) const BLANK: u8 = b'x';

/// The payloads that a recording includes. Others are replaced by filler of the same length.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Payloads {
    /// No payloads.
    #[default]
    None,
    /// The payloads of all tenants.
    All,
    /// The payloads that one tenant's clients send and receive. Stored wills are blanked.
    Of(TenantId),
}

impl Payloads {
    pub(crate) fn has(self, of: Option<TenantId>) -> bool {
        match self {
            Payloads::None => false,
            Payloads::All => true,
            Payloads::Of(tenant) => of == Some(tenant),
        }
    }
}

/// The output of serialization.
#[derive(Debug, Default)]
pub(crate) struct Sink {
    pub bytes: Vec<u8>,
    /// The payloads to write. Of the others, only the length is written.
    pub payloads: Payloads,
    /// Omit nothing, not even secrets. Only for data that never leaves the process.
    pub whole: bool,
    /// The numbers of the shared values already written, by address. `None` outside a snapshot, where each is
    /// written in full.
    shared: Option<HashMap<(usize, TypeId), u64, FixedState>>,
    shared_count: u64,
}

impl Sink {
    pub fn new(payloads: Payloads) -> Sink {
        Sink { payloads, ..Sink::default() }
    }

    /// A sink that omits nothing.
    pub fn whole() -> Sink {
        Sink { whole: true, ..Sink::new(Payloads::All) }
    }

    /// Writes a snapshot of a value. Each shared value in it is written once.
    pub fn moment(&mut self, value: &impl Field) {
        self.shared = Some(HashMap::default());
        self.shared_count = 0;
        value.put(self);
        self.shared = None;
    }

    /// Writes a shared value in full. In a snapshot, later occurrences of `name` refer to it.
    fn first_occurrence(&mut self, name: (usize, TypeId), put: impl FnOnce(&mut Sink)) {
        if self.shared.is_none() {
            return put(self);
        }
        self.u8(0);
        put(self);
        // Numbered after any shared values nested in it, which is the order in which they are read.
        self.shared_count += 1;
        if let Some(shared) = &mut self.shared {
            shared.insert(name, self.shared_count);
        }
    }

    /// Writes a value that is freed before the snapshot ends. Its addresses can recur, so they must not identify anything.
    pub fn temporary(&mut self, put: impl FnOnce(&mut Sink)) {
        let lasting = self.shared.as_mut().map(core::mem::take);
        put(self);
        self.shared = lasting;
    }

    /// Whether a snapshot is being written.
    pub const fn is_snapshot(&self) -> bool {
        self.shared.is_some()
    }

    pub fn u8(&mut self, v: u8) {
        self.bytes.push(v);
    }

    /// Writes a varint: seven bits per byte, least significant first.
    pub fn number(&mut self, mut v: u64) {
        while v >= 0x80 {
            self.bytes.push(v as u8 | 0x80);
            v >>= 7;
        }
        self.bytes.push(v as u8);
    }

    /// Writes a signed difference as a zigzag varint.
    pub fn difference(&mut self, to: u64, from: u64) {
        let d = to.wrapping_sub(from) as i64;
        self.number((d << 1 ^ d >> 63) as u64);
    }

    pub fn raw(&mut self, v: &[u8]) {
        self.number(v.len() as u64);
        self.bytes.extend_from_slice(v);
    }

    /// Writes a payload, or only its length if it is not to be recorded. `of` is its tenant, if known.
    pub fn payload(&mut self, of: Option<TenantId>, v: &[u8]) {
        if self.payloads.has(of) { self.plain(v) } else { self.secret(v) }
    }

    /// Writes only the length of a secret, unless `whole` is set.
    pub fn secret(&mut self, v: &[u8]) {
        if self.whole {
            return self.plain(v);
        }
        self.u8(0);
        self.number(v.len() as u64);
    }

    /// Writes bytes in full, in the same encoding as a payload.
    pub fn plain(&mut self, v: &[u8]) {
        self.u8(1);
        self.raw(v);
    }
}

/// The input of deserialization.
#[derive(Debug)]
pub(crate) struct Source<'a> {
    pub rest: &'a [u8],
    /// The shared values already read, by number. `None` outside a snapshot; see [`Sink::shared`].
    shared: Option<Vec<Box<dyn Any>>>,
    /// Filler shared by all values of which only the length is known.
    blank: Bytes,
}

impl<'a> Source<'a> {
    pub const fn new(rest: &'a [u8]) -> Source<'a> {
        Source { rest, shared: None, blank: Bytes::new() }
    }

    /// Reads a snapshot written by [`Sink::moment`], and restores its sharing.
    pub fn moment<T: Field>(&mut self) -> Option<T> {
        self.shared = Some(Vec::new());
        let value = T::take(self);
        self.shared = None;
        value
    }

    /// Maximum length of an omitted value in bytes. It exceeds any packet or stored value, so a longer one
    /// indicates corruption.
    const BLANK_MAX: u64 = 1 << 29;

    pub fn take(&mut self, n: usize) -> Option<&'a [u8]> {
        let (head, tail) = self.rest.split_at_checked(n)?;
        self.rest = tail;
        Some(head)
    }

    pub fn u8(&mut self) -> Option<u8> {
        self.take(1).map(|b| b[0])
    }

    pub fn number(&mut self) -> Option<u64> {
        let mut v = 0;
        for shift in (0..64).step_by(7) {
            let byte = self.u8()?;
            v |= u64::from(byte & 0x7F) << shift;
            if byte < 0x80 {
                return Some(v);
            }
        }
        None
    }

    pub fn difference(&mut self, from: u64) -> Option<u64> {
        let v = self.number()?;
        Some(from.wrapping_add(v >> 1 ^ (v & 1).wrapping_neg()))
    }

    pub fn raw(&mut self) -> Option<&'a [u8]> {
        let n = self.number()?;
        self.take(usize::try_from(n).ok()?)
    }

    /// `n` filler bytes, sliced from one shared block.
    pub fn blank(&mut self, n: usize) -> Option<Bytes> {
        if n as u64 > Source::BLANK_MAX {
            return None;
        }
        if self.blank.len() < n {
            self.blank = Bytes::from(alloc::vec![BLANK; n.next_power_of_two()]);
        }
        Some(self.blank.slice(..n))
    }

    /// Reads a value written by [`Sink::payload`] or [`Sink::secret`].
    pub fn payload(&mut self) -> Option<Vec<u8>> {
        match self.u8()? {
            0 => {
                let n = self.number().filter(|n| *n <= Source::BLANK_MAX)?;
                Some(alloc::vec![BLANK; n as usize])
            }
            1 => self.raw().map(Vec::from),
            _ => None,
        }
    }
}

/// A value that can be serialized in a recording.
pub(crate) trait Field: Sized + 'static {
    fn put(&self, out: &mut Sink);
    fn take(from: &mut Source<'_>) -> Option<Self>;
}

/// Implements `Field` for structs: `fields! { Name { a, b } }`, or `Name<T> where T { a, b }` for generic
/// ones. A field with a custom encoding names its functions: `fields! { Name { a; b(put_b, take_b) } }`. The
/// first function receives the whole struct.
macro_rules! fields {
    ($($name:ty $(where $($any:ident),+)? {
        $($field:ident),* $(,)? $(; $($custom:ident($put:ident, $take:ident)),+ $(,)?)?
    })*) => { $(
        impl$(<$($any: $crate::field::Field),+>)? $crate::field::Field for $name {
            fn put(&self, out: &mut $crate::field::Sink) {
                let Self { $($field,)* $($($custom: _),+)? } = self;
                $($crate::field::Field::put($field, out);)*
                $($($put(self, out);)+)?
            }
            fn take(from: &mut $crate::field::Source<'_>) -> Option<Self> {
                Some(Self {
                    $($field: $crate::field::Field::take(from)?,)*
                    $($($custom: $take(from)?),+)?
                })
            }
        }
    )* };
}

/// Skips a field that is empty in every snapshot or can be rebuilt.
pub(crate) const fn put_skipped<T>(_: &T, _: &mut Sink) {}

/// Restores a skipped field with its default.
pub(crate) fn take_default<T: Default>(_: &mut Source<'_>) -> Option<T> {
    Some(T::default())
}

/// Implements `Field` for structs whose fields change between releases. Each field is written with its name.
/// Unknown fields are skipped, and missing ones get their default.
macro_rules! named_fields {
    ($($name:ty { $($field:ident),* $(,)? })*) => { $(
        impl $crate::field::Field for $name {
            fn put(&self, out: &mut $crate::field::Sink) {
                let Self { $($field),* } = self;
                let all = [$((stringify!($field), $crate::field::encoded($field))),*];
                out.number(all.len() as u64);
                for (name, value) in all {
                    out.raw(name.as_bytes());
                    out.raw(&value);
                }
            }
            fn take(from: &mut $crate::field::Source<'_>) -> Option<Self> {
                let mut all = Self::default();
                for _ in 0..from.number()? {
                    let (name, value) = (from.raw()?, from.raw()?);
                    let mut value = $crate::field::Source::new(value);
                    $(if name == stringify!($field).as_bytes() {
                        all.$field = $crate::field::Field::take(&mut value)?;
                    })*
                }
                Some(all)
            }
        }
    )* };
}

/// Implements `Field` for newtypes.
macro_rules! newtypes {
    ($($name:ty),* $(,)?) => { $(
        impl $crate::field::Field for $name {
            fn put(&self, out: &mut $crate::field::Sink) {
                $crate::field::Field::put(&self.0, out);
            }
            fn take(from: &mut $crate::field::Source<'_>) -> Option<Self> {
                $crate::field::Field::take(from).map(Self)
            }
        }
    )* };
}

/// Implements `Field` for types that convert to and from their stored form with `to_raw` and `from_raw`.
macro_rules! in_raw_form {
    ($($name:ty),* $(,)?) => { $(
        impl $crate::field::Field for $name {
            fn put(&self, out: &mut $crate::field::Sink) {
                $crate::field::Field::put(&self.to_raw(), out);
            }
            fn take(from: &mut $crate::field::Source<'_>) -> Option<Self> {
                $crate::field::Field::take(from).map(Self::from_raw)
            }
        }
    )* };
}

/// Implements `Field` for enums with numbered variants: `variants! { Name { 0 A, 1 B(x), 2 C { y, z } } }`.
/// Never reuse a number.
macro_rules! variants {
    ($($name:ty { $($number:literal $variant:ident $(($($part:ident),*))? $({$($field:ident),*})?),* $(,)? })*) => { $(
        impl $crate::field::Field for $name {
            fn put(&self, out: &mut $crate::field::Sink) {
                match self {
                    $(Self::$variant $(($($part),*))? $({$($field),*})? => {
                        out.u8($number);
                        $($($crate::field::Field::put($part, out);)*)?
                        $($($crate::field::Field::put($field, out);)*)?
                    })*
                }
            }
            fn take(from: &mut $crate::field::Source<'_>) -> Option<Self> {
                Some(match from.u8()? {
                    $($number => {
                        $($(let $part = $crate::field::Field::take(from)?;)*)?
                        $($(let $field = $crate::field::Field::take(from)?;)*)?
                        Self::$variant $(($($part),*))? $({$($field),*})?
                    })*
                    _ => return None,
                })
            }
        }
    )* };
}

pub(crate) use {fields, in_raw_form, named_fields, newtypes, variants};

/// Serializes one value, including its payloads.
pub(crate) fn encoded(value: &impl Field) -> Vec<u8> {
    let mut out = Sink::new(Payloads::All);
    value.put(&mut out);
    out.bytes
}

macro_rules! integers {
    ($($name:ty),*) => { $(
        impl Field for $name {
            fn put(&self, out: &mut Sink) {
                out.number(*self as u64);
            }
            fn take(from: &mut Source<'_>) -> Option<Self> {
                Self::try_from(from.number()?).ok()
            }
        }
    )* };
}

integers!(u8, u16, u32, u64, usize);

impl Field for bool {
    fn put(&self, out: &mut Sink) {
        out.u8(u8::from(*self));
    }
    fn take(from: &mut Source<'_>) -> Option<bool> {
        from.u8().map(|v| v != 0)
    }
}

impl Field for Box<str> {
    fn put(&self, out: &mut Sink) {
        out.raw(self.as_bytes());
    }
    fn take(from: &mut Source<'_>) -> Option<Box<str>> {
        core::str::from_utf8(from.raw()?).ok().map(Box::from)
    }
}

impl Field for String {
    fn put(&self, out: &mut Sink) {
        out.raw(self.as_bytes());
    }
    fn take(from: &mut Source<'_>) -> Option<String> {
        Box::<str>::take(from).map(String::from)
    }
}

impl<T: Field> Field for Option<T> {
    fn put(&self, out: &mut Sink) {
        out.u8(u8::from(self.is_some()));
        if let Some(value) = self {
            value.put(out);
        }
    }
    fn take(from: &mut Source<'_>) -> Option<Option<T>> {
        match from.u8()? {
            0 => Some(None),
            _ => T::take(from).map(Some),
        }
    }
}

impl Field for () {
    fn put(&self, _: &mut Sink) {}
    fn take(_: &mut Source<'_>) -> Option<()> {
        Some(())
    }
}

impl<T: Field> Field for Box<T> {
    fn put(&self, out: &mut Sink) {
        T::put(self, out);
    }
    fn take(from: &mut Source<'_>) -> Option<Box<T>> {
        T::take(from).map(Box::new)
    }
}

/// Writes a shared value once per snapshot. It is identified by its address, so it must not be a temporary.
pub(crate) fn put_shared<T: ?Sized + 'static>(
    value: &Arc<T>,
    out: &mut Sink,
    put: impl FnOnce(&T, &mut Sink),
) {
    let name = (Arc::as_ptr(value).addr(), TypeId::of::<T>());
    match out.shared.as_ref().and_then(|shared| shared.get(&name)).copied() {
        Some(number) => out.number(number),
        None => out.first_occurrence(name, |out| put(value, out)),
    }
}

/// Reads a shared value, calling `take` for its first occurrence.
pub(crate) fn take_shared<T: ?Sized + 'static>(
    from: &mut Source<'_>,
    take: impl FnOnce(&mut Source<'_>) -> Option<Arc<T>>,
) -> Option<Arc<T>> {
    if from.shared.is_none() {
        return take(from);
    }
    let number = usize::try_from(from.number()?).ok()?;
    if let Some(at) = number.checked_sub(1) {
        return from.shared.as_ref()?.get(at)?.downcast_ref().cloned();
    }
    let value = take(from)?;
    from.shared.as_mut()?.push(Box::new(Arc::clone(&value)));
    Some(value)
}

impl<T: Field> Field for Arc<T> {
    fn put(&self, out: &mut Sink) {
        put_shared(self, out, T::put);
    }
    fn take(from: &mut Source<'_>) -> Option<Arc<T>> {
        take_shared(from, |from| T::take(from).map(Arc::new))
    }
}

impl Field for Arc<str> {
    fn put(&self, out: &mut Sink) {
        put_shared(self, out, |text, out| out.raw(text.as_bytes()));
    }
    fn take(from: &mut Source<'_>) -> Option<Arc<str>> {
        take_shared(from, |from| core::str::from_utf8(from.raw()?).ok().map(Arc::from))
    }
}

fn put_all<'a, T: Field + 'a>(all: impl ExactSizeIterator<Item = &'a T>, out: &mut Sink) {
    out.number(all.len() as u64);
    all.for_each(|value| value.put(out));
}

impl<T: Field> Field for Vec<T> {
    fn put(&self, out: &mut Sink) {
        put_all(self.iter(), out);
    }
    fn take(from: &mut Source<'_>) -> Option<Vec<T>> {
        // Do not preallocate, because the count may be corrupt.
        let n = from.number()?;
        (0..n).map(|_| T::take(from)).collect()
    }
}

impl<T: Field> Field for Arc<[T]> {
    fn put(&self, out: &mut Sink) {
        put_shared(self, out, |all, out| put_all(all.iter(), out));
    }
    fn take(from: &mut Source<'_>) -> Option<Arc<[T]>> {
        take_shared(from, |from| Vec::take(from).map(Arc::from))
    }
}

/// Collections that are written like a vector.
macro_rules! collections {
    ($($name:ty where $any:ident: $($bound:path),+;)*) => { $(
        impl<$any: Field $(+ $bound)+> Field for $name {
            fn put(&self, out: &mut Sink) {
                put_all(self.iter(), out);
            }
            fn take(from: &mut Source<'_>) -> Option<$name> {
                let n = from.number()?;
                (0..n).map(|_| $any::take(from)).collect()
            }
        }
    )* };
}

collections! {
    VecDeque<T> where T: Field;
    BTreeSet<T> where T: Ord;
    Box<[T]> where T: Field;
}

impl<T: Field, const N: usize> Field for SmallVec<T, N> {
    fn put(&self, out: &mut Sink) {
        put_all(self.iter(), out);
    }
    fn take(from: &mut Source<'_>) -> Option<SmallVec<T, N>> {
        let n = from.number()?;
        (0..n).map(|_| T::take(from)).collect()
    }
}

/// The map is restored with the default seed. Nothing depends on its order, and a replay needs no collision
/// resistance.
impl<K: Field + Eq + Hash, V: Field> Field for HashMap<K, V, FixedState> {
    fn put(&self, out: &mut Sink) {
        out.number(self.len() as u64);
        for (key, value) in self {
            key.put(out);
            value.put(out);
        }
    }
    fn take(from: &mut Source<'_>) -> Option<HashMap<K, V, FixedState>> {
        let n = from.number()?;
        (0..n).map(|_| Some((K::take(from)?, V::take(from)?))).collect()
    }
}

impl<K: Field + Ord, V: Field> Field for BTreeMap<K, V> {
    fn put(&self, out: &mut Sink) {
        out.number(self.len() as u64);
        for (key, value) in self {
            key.put(out);
            value.put(out);
        }
    }
    fn take(from: &mut Source<'_>) -> Option<BTreeMap<K, V>> {
        let n = from.number()?;
        (0..n).map(|_| Some((K::take(from)?, V::take(from)?))).collect()
    }
}

macro_rules! tuples {
    ($(($($part:ident),+))*) => { $(
        impl<$($part: Field),+> Field for ($($part,)+) {
            #[expect(non_snake_case, reason = "each part is named as its type")]
            fn put(&self, out: &mut Sink) {
                let ($($part,)+) = self;
                $($part.put(out);)+
            }
            fn take(from: &mut Source<'_>) -> Option<Self> {
                Some(($($part::take(from)?,)+))
            }
        }
    )* };
}

tuples! { (A, B) (A, B, C) (A, B, C, D, E) }

impl<T: Field, const N: usize> Field for [T; N] {
    fn put(&self, out: &mut Sink) {
        self.iter().for_each(|value| value.put(out));
    }
    fn take(from: &mut Source<'_>) -> Option<[T; N]> {
        let all: Option<SmallVec<T, N>> = (0..N).map(|_| T::take(from)).collect();
        all?.into_inner().ok()
    }
}

impl Field for i64 {
    fn put(&self, out: &mut Sink) {
        out.difference(*self as u64, 0);
    }
    fn take(from: &mut Source<'_>) -> Option<i64> {
        from.difference(0).map(|v| v as i64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn varints_and_signed_differences_round_trip() {
        for v in [0, 1, 0x7F, 0x80, 300, u64::from(u32::MAX), u64::MAX - 1, u64::MAX] {
            for from in [0, 5, u64::MAX] {
                let mut out = Sink::default();
                out.number(v);
                out.difference(v, from);
                let mut back = Source::new(&out.bytes);
                assert_eq!((back.number(), back.difference(from)), (Some(v), Some(v)));
                assert!(back.rest.is_empty());
            }
        }
        assert_eq!(Source::new(&[0xFF; 20]).number(), None);
    }

    #[test]
    fn a_snapshot_writes_shared_values_once_and_restores_the_sharing() {
        let (text, many): (Arc<str>, Arc<[u64]>) = (Arc::from("a text"), Arc::from([1, 2]));
        let nested = Arc::new((Arc::clone(&text), Arc::clone(&many)));
        let all = (alloc::vec![Arc::clone(&nested), Arc::clone(&nested)], text, many);
        let mut out = Sink::default();
        out.moment(&all);
        assert_eq!(out.bytes.iter().filter(|b| **b == b'x').count(), 1);
        let mut from = Source::new(&out.bytes);
        let back = from
            .moment::<(Vec<Arc<(Arc<str>, Arc<[u64]>)>>, Arc<str>, Arc<[u64]>)>()
            .expect("the snapshot decodes");
        assert!(from.rest.is_empty() && back == all);
        assert!(Arc::ptr_eq(&back.0[0], &back.0[1]));
        assert!(Arc::ptr_eq(&back.0[0].0, &back.1) && Arc::ptr_eq(&back.0[0].1, &back.2));
        // Outside a snapshot nothing is shared, so each step of a recording is self-contained.
        let mut out = Sink::default();
        all.put(&mut out);
        assert_eq!(out.bytes.iter().filter(|b| **b == b'x').count(), 3);
    }

    #[test]
    fn omitted_payloads_and_secrets_decode_as_filler_of_the_same_length() {
        let mut out = Sink::default();
        out.payload(None, b"secret");
        assert!(out.bytes.len() < 6);
        assert_eq!(Source::new(&out.bytes).payload().as_deref(), Some(&b"xxxxxx"[..]));
        let mut out = Sink::new(Payloads::All);
        out.payload(None, b"known");
        out.secret(b"no");
        let mut back = Source::new(&out.bytes);
        assert_eq!(back.payload().as_deref(), Some(&b"known"[..]));
        assert_eq!(back.payload().as_deref(), Some(&b"xx"[..]));
    }
}
