//! Lists the inputs of a recording that this build cannot replay.

use super::player::{Played, Seen, take_sum};
use super::steps::{kind, name_of, take_conn, take_input, take_kind};
use super::{End, FORMAT, format};
use crate::field::{Field, Source};
use crate::time::{Mono, Now};
use alloc::vec::Vec;

/// Like [`Player`](super::Player) without a shard, so it has no output to show or compare.
#[derive(Debug)]
pub struct Listing {
    format: u32,
    now: Now,
    steps: u64,
}

impl Listing {
    /// Consumes the first step of a recording in `format`. A snapshot fills its block, and only its time is read. `None`
    /// if the step is malformed, or if a [`Player`](super::Player) is the way to read it.
    pub fn new(format: u32, first_block: &mut &[u8]) -> Option<Listing> {
        let mut from = Source::new(first_block);
        let mut now = Now::default();
        *first_block = match take_kind(&mut now, &mut from)? {
            kind::SNAPSHOT => &[],
            kind::START if format < FORMAT => format::skip(kind::START, &mut from).map(|_| from.rest)?,
            _ => return None,
        };
        Some(Listing { format, now, steps: 0 })
    }

    /// The time of the last step.
    #[must_use]
    pub const fn now(&self) -> Now {
        self.now
    }

    /// The number of steps so far.
    #[must_use]
    pub const fn steps(&self) -> u64 {
        self.steps
    }

    /// Reads the next step, unless it is later than `until`. `None` if it is malformed.
    pub fn step(
        &mut self,
        rest: &mut &[u8],
        until: Mono,
        see: &mut dyn FnMut(Now, Seen<'_>),
    ) -> Option<Played> {
        let mut from = Source::new(rest);
        let mut now = self.now;
        let kind = take_kind(&mut now, &mut from)?;
        if now.mono > until {
            return Some(Played::Later);
        }
        // The formats agree on these, so a trace can decode the packets.
        let is_traffic = matches!(kind, kind::ADMIT | kind::RECEIVED | kind::ENDED | kind::CLOSED);
        let mut played = Played::Step;
        match kind {
            kind::POLL | kind::POLL_EFFECTS => {}
            kind::CHECKSUM => _ = take_sum(&mut from)?,
            kind::WROTE => {
                take_conn(&mut from)?;
                usize::take(&mut from)?;
                take_sum(&mut from)?;
            }
            kind::END => played = Played::End(<(End, u64, u64)>::take(&mut from)?.0),
            _ if is_traffic || self.format == FORMAT => {
                see(now, Seen::Input(&take_input(kind, &mut from, &mut Vec::new())?));
            }
            _ => see(now, Seen::Skipped(name_of(format::skip(kind, &mut from)?))),
        }
        self.now = now;
        self.steps += u64::from(kind != kind::CHECKSUM);
        *rest = from.rest;
        Some(played)
    }
}
