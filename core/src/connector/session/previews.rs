//! Fetches previews for the dispatcher's search (`dispatch/sweep.rs`), one page at a time.
//!
//! A preview is a copy of a message that the broker has yet to deliver. It is *shown* by appending it to the pending messages,
//! so every type of target sends it like any other. It is never finished: it is removed when it has been tried, or before
//! another message is appended. If the target has accepted it, the dispatcher recognizes the message when it arrives.

use super::{Delivery, Session, SessionError};
use crate::conn::flow_control::{NextPage, PageEnd, PreviewMark, PreviewRequest};
use crate::connector::dispatch::Search;
use crate::store::position::Position;
use alloc::collections::{BTreeSet, VecDeque};

/// The size of a page, unless its first message is larger.
const PAGE_BYTES: usize = 256 << 10;

#[derive(Debug, Default)]
enum Stage {
    #[default]
    Idle,
    /// The caller is to provide the memory for a page.
    Wanted,
    Requested,
    Receiving,
    Held(PageEnd),
}

#[derive(Debug, Default)]
pub(super) struct Previews {
    stage: Stage,
    /// The page that is on its way is no longer wanted.
    is_stale: bool,
    /// The page follows this position, which moves on when the target has refused all its messages.
    after: Position,
    /// The size of the first message after that, if it is known.
    first_bytes: usize,
    /// The messages of the page that have not been tried.
    page: VecDeque<Delivery>,
    /// The number of previews at the end of the pending messages.
    shown: usize,
}

impl Previews {
    /// Whether the PUBLISH packets that arrive now are previews.
    pub const fn is_receiving(&self) -> bool {
        matches!(self.stage, Stage::Receiving)
    }

    pub fn add(&mut self, preview: Delivery) {
        self.page.push_back(preview);
    }
}

impl Session {
    /// Lets the dispatcher look beyond the pending messages. The connection must come from [`Session::paused`], and the caller
    /// must serve [`Session::wanted_preview_bytes`].
    pub const fn enable_previews(&mut self) {
        self.dispatcher.enable_previews();
    }

    /// The size of the page for which the caller is to reserve memory, and then call [`Session::request_previews`].
    #[must_use]
    pub fn wanted_preview_bytes(&self) -> Option<usize> {
        matches!(self.previews.stage, Stage::Wanted).then(|| PAGE_BYTES.max(self.previews.first_bytes))
    }

    /// Asks the broker for a page of at most this size, if one is still wanted.
    pub fn request_previews(&mut self, max_bytes: usize) {
        if matches!(self.previews.stage, Stage::Wanted) {
            self.previews.stage = Stage::Requested;
            PreviewRequest { max_bytes, after: self.previews.after.clone() }.encode(&mut self.output);
        }
    }

    /// Whether the memory for the page is still needed.
    #[must_use]
    pub const fn holds_previews(&self) -> bool {
        !matches!(self.previews.stage, Stage::Idle | Stage::Wanted)
    }

    /// Frees the page. It is fetched again if the search goes on.
    pub fn discard_previews(&mut self) {
        self.hide_previews();
        self.previews.page = VecDeque::new();
        match self.previews.stage {
            Stage::Idle => {}
            Stage::Requested | Stage::Receiving => self.previews.is_stale = true,
            Stage::Wanted | Stage::Held(_) => {
                self.previews.stage = Stage::Idle;
                self.has_news = true;
            }
        }
    }

    /// Whether the other users of the session have something new to do, although no packet has arrived.
    pub const fn take_news(&mut self) -> bool {
        core::mem::replace(&mut self.has_news, false)
    }
}

impl Session {
    /// The number of pending messages that are not previews.
    pub(super) fn received_len(&self) -> usize {
        self.pending.len() - self.previews.shown
    }

    pub(super) fn received(&self) -> impl DoubleEndedIterator<Item = &Delivery> {
        self.pending.range(..self.received_len())
    }

    /// Removes the previews from the pending messages.
    pub(super) fn hide_previews(&mut self) {
        if self.previews.shown > 0 {
            self.pending.truncate(self.received_len());
            self.previews.shown = 0;
            self.previews.page.drain(..self.dispatcher.remove_previews());
        }
    }

    /// Makes room at the end of the pending messages for one that the broker has delivered.
    pub(super) fn replace_preview(&mut self, delivery: &Delivery) {
        self.hide_previews();
        self.previews.page.retain(|preview| preview.id() != delivery.id());
    }

    pub(super) fn preview_marked(&mut self, mark: PreviewMark) -> Result<(), SessionError> {
        match (mark, &self.previews.stage) {
            (PreviewMark::Start, Stage::Requested) => self.previews.stage = Stage::Receiving,
            (PreviewMark::End(end), Stage::Receiving) => {
                self.previews.stage = Stage::Held(end);
                // A resent dead letter has the ID of its original, and an ID stands for one message in the dispatcher.
                let mut ids = BTreeSet::from_iter(self.pending.iter().map(Delivery::id));
                self.previews.page.retain(|preview| preview.id().is_some() && ids.insert(preview.id()));
                if core::mem::take(&mut self.previews.is_stale) {
                    self.discard_previews();
                }
            }
            _ => return Err(SessionError::Protocol),
        }
        Ok(())
    }

    /// Does what the dispatcher's search needs next.
    pub(super) fn follow_search(&mut self) {
        if self.dispatcher.take_rewind() {
            self.discard_previews();
            self.previews.after = Position::start();
            self.previews.first_bytes = 0;
        }
        match self.dispatcher.search() {
            _ if self.received_len() == 0 => {
                self.discard_previews();
                self.dispatcher.end_search();
            }
            Search::Wanted => self.show_previews(),
            Search::Trying => {}
            Search::Off | Search::Exhausted => {
                if self.previews.shown == 0 || !self.dispatcher.has_preview_in_flight() {
                    self.discard_previews();
                }
            }
        }
    }

    fn show_previews(&mut self) {
        self.hide_previews();
        match &self.previews.stage {
            Stage::Idle => self.previews.stage = Stage::Wanted,
            Stage::Wanted | Stage::Requested | Stage::Receiving => return,
            Stage::Held(PageEnd { upto, next }) if self.previews.page.is_empty() => {
                self.previews.after = upto.clone();
                self.previews.first_bytes = if let NextPage::Needs { bytes } = *next { bytes } else { 0 };
                if *next == NextPage::Unavailable {
                    self.previews.stage = Stage::Idle;
                    self.dispatcher.end_search();
                } else {
                    self.previews.stage = Stage::Wanted;
                }
            }
            Stage::Held(_) if self.has_new_messages() => return,
            Stage::Held(_) => {
                self.dispatcher.begin_previews();
                self.pending.extend(self.previews.page.iter().cloned());
                self.previews.shown = self.previews.page.len();
            }
        }
        self.has_news = true;
    }
}
