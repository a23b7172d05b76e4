//! Reads a group's backlog in the log for an admin request, without moving the group. After a restart or a rewind, the log also
//! has messages that the group will skip. A store's measurement cannot tell those apart, and they can fill many pages.

use super::Group;
use crate::admin_request::AdminResponse;
use crate::admin_request::inspect::Inspected;
use crate::context::Context;
use crate::pending::ops::{GroupRead, Op, Survey, SurveyGoal};
use crate::store::position::Position;
use crate::store::read::{LogEntry, Measurement, ReadResult};
use alloc::boxed::Box;
use alloc::vec::Vec;

/// A survey reads at most this many pages, of up to 1 MiB each.
const MAX_PAGES: u64 = 64;

impl Survey {
    fn new(token: u64, goal: SurveyGoal, position: Position, cx: &Context) -> Survey {
        Survey { token, goal, position, end: cx.clients.head.clone(), pages: 0 }
    }

    /// Whether it may read no further page.
    fn is_over(&self) -> bool {
        self.position.covers_all(&self.end) || self.pages >= MAX_PAGES
    }
}

impl Group {
    /// Starts at the group's read position.
    pub(super) fn begin_survey(&self, cx: &mut Context, id: (u32, u32), token: u64, goal: SurveyGoal) {
        let survey = Survey::new(token, goal, self.feed.read_pos().clone(), cx);
        self.request_page(cx, id, survey, false);
    }

    /// A page is large if the group skips all of the previous one.
    fn request_page(&self, cx: &mut Context, id: (u32, u32), mut survey: Survey, is_large: bool) {
        survey.pages += 1;
        let reader = self.reader_from(&cx.clients, &survey.position);
        let read = self.page_of(cx, if is_large { reader.searching() } else { reader });
        cx.read(Op::GroupRead { id, purpose: GroupRead::Survey(Box::new(survey)) }, read);
    }

    /// Starts the reads that count the logged messages for a purge.
    pub(super) fn count_for_purge(&mut self, cx: &mut Context, id: (u32, u32), token: u64) {
        let survey = Survey::new(token, SurveyGoal::Repeats(0), self.measurement_start(), cx);
        self.count_on(cx, id, survey, 0);
    }

    /// Reads the next page of a rewind. At its end, or after too many pages, the store measures the rest of the backlog.
    fn count_on(&mut self, cx: &mut Context, id: (u32, u32), mut survey: Survey, repeats: u64) {
        if self.rewinds.is_repeating(&survey.position) && survey.pages < MAX_PAGES {
            let read = self.page_of(cx, self.reader_from(&cx.clients, &survey.position).searching());
            survey.pages += 1;
            survey.goal = SurveyGoal::Repeats(repeats);
            return self.read_instead(cx, id, GroupRead::Survey(Box::new(survey)), read);
        }
        // A page can reach beyond the rewind, but only its repeats have been counted.
        let mut from = Position::start();
        self.rewinds.ends().for_each(|end| from.raise_to(end));
        from.lower_to(&survey.position);
        from.raise_to(&self.measurement_start());
        let read = self.reader_from(&cx.clients, &from).bound(Measurement::Purge);
        self.read_instead(cx, id, GroupRead::Purge(survey.token, repeats), read);
    }

    /// Handles a page, which `is_current` unless another read has taken its place. Returns `None` if a further read follows.
    pub(super) fn survey_read(
        &mut self,
        cx: &mut Context,
        id: (u32, u32),
        mut survey: Survey,
        is_current: bool,
        result: ReadResult,
    ) -> Option<AdminResponse> {
        let Some(page) = result.into_page() else { return Some(AdminResponse::ReadFailed) };
        cx.meter.charge(page.entries.len());
        survey.position.raise_to(&page.upto);
        let unread = self.still_owed(cx, page.entries);
        match survey.goal {
            SurveyGoal::Peek if !unread.is_empty() || survey.is_over() => {
                return Some(self.first_messages(&unread));
            }
            SurveyGoal::Peek => self.request_page(cx, id, survey, true),
            SurveyGoal::Oldest(before) => {
                let live = unread.iter().filter(|entry| !entry.message.is_expired(cx.clients.now.wall));
                let mut oldest = before;
                for entry in live {
                    oldest = oldest.into_iter().chain(entry.message.origin().map(|origin| origin.time)).min();
                    // The rest of its partition is newer.
                    let partition = entry.seq.partition();
                    survey.position.raise(partition, survey.end.get(partition));
                }
                if survey.is_over() {
                    return Some(AdminResponse::Inspected(Inspected::Oldest(oldest)));
                }
                survey.goal = SurveyGoal::Oldest(oldest);
                self.request_page(cx, id, survey, unread.is_empty());
            }
            SurveyGoal::Repeats(_) if !is_current => return Some(AdminResponse::ReadFailed),
            SurveyGoal::Repeats(before) => {
                let repeats = unread.iter().filter(|entry| self.is_repeat(entry)).count() as u64;
                self.count_on(cx, id, survey, before + repeats);
            }
        }
        None
    }

    /// The entries that the group would queue if it read them now.
    fn still_owed(&self, cx: &Context, mut entries: Vec<LogEntry>) -> Vec<LogEntry> {
        // This collects what the page itself rereads.
        let mut rewinds = self.rewinds.without_reread();
        let known = self.known();
        entries.retain(|entry| {
            let is_read = self.feed.read_pos().covers(entry.seq.partition(), entry.seq)
                || (entry.spilled && self.rewinds.has_reread(&entry.message));
            !is_read
                && !self.skips(cx, entry)
                && self.finished.admit(cx, self.uid, &mut rewinds, entry)
                && known.binary_search(&entry.seq).is_err()
        });
        entries
    }

    /// Whether the group owes an entry only because of a rewind. A purge counts the others in its own way.
    fn is_repeat(&self, entry: &LogEntry) -> bool {
        self.rewinds.had_passed(entry.seq) && self.finished.unfinished.binary_search(&entry.seq).is_err()
    }
}
