//! Erlang terms, and their external binary format.

use super::{MAX_DEPTH, TOO_DEEP};
use std::borrow::Cow;

/// A term of one byte takes 32 in memory, so their number needs its own limit.
const MAX_TERMS: usize = 1 << 20;
pub(super) const TRUNCATED: &str = "a record is cut short";

#[derive(Debug, PartialEq)]
pub enum Term<'a> {
    Atom(&'a str),
    Integer(i64),
    /// A binary or a string.
    Bytes(Cow<'a, [u8]>),
    Tuple(Vec<Term<'a>>),
    List(Vec<Term<'a>>),
    /// Keys and values, alternating.
    Map(Vec<Term<'a>>),
    /// A value that no conversion needs, such as a process ID.
    Other,
}

impl<'a> Term<'a> {
    /// A tuple's elements. Other terms have none.
    pub fn fields(&self) -> &[Term<'a>] {
        if let Term::Tuple(fields) = self { fields } else { &[] }
    }

    pub fn text(&self) -> Option<String> {
        match self {
            Term::Bytes(bytes) => String::from_utf8(bytes.to_vec()).ok(),
            Term::List(items) => items.iter().map(|item| char::from_u32(item.integer()?)).collect(),
            _ => None,
        }
    }

    pub fn integer<T: TryFrom<i64>>(&self) -> Option<T> {
        if let Term::Integer(number) = self { T::try_from(*number).ok() } else { None }
    }

    /// A map's value for an atom.
    pub fn get(&self, key: &str) -> Option<&Term<'a>> {
        let Term::Map(items) = self else { return None };
        let (pairs, _) = items.as_chunks();
        pairs.iter().find(|[name, _]| *name == Term::Atom(key)).map(|[_, value]| value)
    }
}

pub(super) struct Decoder<'a> {
    rest: &'a [u8],
    terms: usize,
}

impl<'a> Decoder<'a> {
    pub fn new(bytes: &'a [u8]) -> Decoder<'a> {
        Decoder { rest: bytes, terms: 0 }
    }

    pub fn rest(&self) -> &'a [u8] {
        self.rest
    }

    pub fn take(&mut self, count: usize) -> Result<&'a [u8], &'static str> {
        self.rest.split_off(..count).ok_or(TRUNCATED)
    }

    /// Reads a big-endian number of up to four bytes.
    pub fn number(&mut self, width: usize) -> Result<usize, &'static str> {
        Ok(self.take(width)?.iter().fold(0, |number, byte| number << 8 | usize::from(*byte)))
    }

    fn prefixed(&mut self, width: usize) -> Result<&'a [u8], &'static str> {
        let count = self.number(width)?;
        self.take(count)
    }

    pub fn terms(&mut self, count: usize, depth: usize) -> Result<Vec<Term<'a>>, &'static str> {
        let mut terms = Vec::new();
        for _ in 0..count {
            terms.push(self.term(depth + 1)?);
        }
        Ok(terms)
    }

    fn skip(&mut self, terms: usize, bytes: usize, depth: usize) -> Result<Term<'a>, &'static str> {
        self.terms(terms, depth)?;
        self.take(bytes)?;
        Ok(Term::Other)
    }

    pub fn term(&mut self, depth: usize) -> Result<Term<'a>, &'static str> {
        self.terms += 1;
        if self.terms > MAX_TERMS {
            return Err("a record has more than a million values");
        }
        if depth > MAX_DEPTH {
            return Err(TOO_DEEP);
        }
        let atom = |name| str::from_utf8(name).map_or(Term::Other, Term::Atom);
        Ok(match self.take(1)?[0] {
            tag::SMALL_INTEGER => Term::Integer(self.number(1)? as i64),
            tag::INTEGER => Term::Integer((self.number(4)? as i32).into()),
            tag::SMALL_BIG => {
                let count = self.number(1)?;
                let sign = if self.number(1)? == 0 { 1 } else { -1 };
                let append = |sum: i64, digit: &u8| sum.saturating_mul(256).saturating_add((*digit).into());
                Term::Integer(sign * self.take(count)?.iter().rev().fold(0, append))
            }
            tag::ATOM | tag::ATOM_UTF8 => atom(self.prefixed(2)?),
            tag::SMALL_ATOM | tag::SMALL_ATOM_UTF8 => atom(self.prefixed(1)?),
            tag::BINARY => Term::Bytes(self.prefixed(4)?.into()),
            tag::NIL => Term::List(Vec::new()),
            tag::STRING => {
                let bytes = self.prefixed(2)?;
                self.terms += bytes.len();
                Term::List(bytes.iter().map(|byte| Term::Integer((*byte).into())).collect())
            }
            tag::LIST => {
                let count = self.number(4)?;
                let items = self.terms(count, depth)?;
                if self.term(depth + 1)? == Term::List(Vec::new()) { Term::List(items) } else { Term::Other }
            }
            tag::SMALL_TUPLE => {
                let count = self.number(1)?;
                Term::Tuple(self.terms(count, depth)?)
            }
            tag::MAP => {
                let count = self.number(4)?;
                Term::Map(self.terms(count.saturating_mul(2), depth)?)
            }
            tag::NEW_FLOAT => self.skip(0, 8, depth)?,
            tag::FLOAT => self.skip(0, 31, depth)?,
            tag::NEW_PID => self.skip(1, 12, depth)?,
            tag::NEWER_REFERENCE => {
                let words = self.number(2)?;
                self.skip(1, 4 + 4 * words, depth)?
            }
            _ => return Err("a record has an unknown type of value"),
        })
    }
}

pub(super) mod tag {
    pub const NEW_FLOAT: u8 = 70;
    pub const NEW_PID: u8 = 88;
    pub const NEWER_REFERENCE: u8 = 90;
    pub const SMALL_INTEGER: u8 = 97;
    pub const INTEGER: u8 = 98;
    pub const FLOAT: u8 = 99;
    pub const ATOM: u8 = 100;
    pub const SMALL_TUPLE: u8 = 104;
    pub const NIL: u8 = 106;
    pub const STRING: u8 = 107;
    pub const LIST: u8 = 108;
    pub const BINARY: u8 = 109;
    pub const SMALL_BIG: u8 = 110;
    pub const SMALL_ATOM: u8 = 115;
    pub const MAP: u8 = 116;
    pub const ATOM_UTF8: u8 = 118;
    pub const SMALL_ATOM_UTF8: u8 = 119;
    pub const VERSION: u8 = 131;
}
