//! Lists the inputs of a recording whose snapshot only another build can read.

use super::End;
use super::player::{Played, Seen, take_sum};
use super::steps::{kind, take_conn, take_event, take_kind};
use crate::field::{Field, Source};
use crate::shard::event::Event;
use crate::time::{Mono, Now};
use alloc::vec::Vec;

/// Like [`Player`](super::Player) without a shard, so it has no output to show or compare.
#[derive(Debug)]
pub struct Listing {
    now: Now,
    steps: u64,
}

impl Listing {
    /// Starts after a snapshot, of which only the time is read.
    #[must_use]
    pub fn after(snapshot: &[u8]) -> Option<Listing> {
        let mut now = Now::default();
        (take_kind(&mut now, &mut Source::new(snapshot))? == kind::SNAPSHOT)
            .then_some(Listing { now, steps: 0 })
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
            _ => match take_event(kind, &mut from, &mut Vec::new())? {
                Event::Input(input) => see(now, Seen::Input(&input)),
                Event::Unread { conn, unread } => see(now, Seen::Unread { conn, unread }),
                Event::Options(_)
                | Event::Restrict(_)
                | Event::Notices(_)
                | Event::Decided(..)
                | Event::Lockout { .. }
                | Event::ListedUser(_)
                | Event::OwnerChecked { .. } => {}
            },
        }
        self.now = now;
        self.steps += u64::from(kind != kind::CHECKSUM);
        *rest = from.rest;
        Some(played)
    }
}
