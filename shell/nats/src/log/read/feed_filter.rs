//! Decides whether the server or the edge filters the feed.
//!
//! When a filtered consumer falls behind, nats-server visits every matching subject of a block to find each message, so the
//! consumer falls further behind. An unfiltered consumer has a constant cost. The edge therefore reads the whole stream
//! while it wants most of it anyway, or while it lags.

use crate::link::digest::{OMITTED, omitted_subjects};
use crate::wire::Stored;
use std::time::Duration;
use tokio::time::Instant;

/// A sample ends after this time or this many sequences, whichever comes first.
const SAMPLE_TIME: Duration = Duration::from_secs(1);
const SAMPLE_SEQUENCES: u64 = 2000;
/// A sample with fewer messages than this is too small to judge the share of wanted messages.
const BUSY: u64 = 500;
/// How long an idle feed stays unfiltered, so that bursts do not recreate the consumer.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(in crate::log) struct FeedFilter {
    subjects: Vec<String>,
    /// When reading the whole stream last paid off; `None` while the server filters.
    unfiltered: Option<Instant>,
    /// The time and stream sequence at which the current sample began.
    sample_start: (Instant, u64),
    /// The messages in the current sample that match `subjects`.
    wanted: u64,
    /// The feed lagged at the end of the previous sample.
    lagged: bool,
}

fn matches(filter: &str, subject: &str) -> bool {
    let mut tokens = subject.split('.');
    filter.split('.').all(|wanted| tokens.next().is_some_and(|token| [token, "*", ">"].contains(&wanted)))
        && (filter.ends_with('>') || tokens.next().is_none())
}

impl FeedFilter {
    pub const fn new(now: Instant, position: u64) -> FeedFilter {
        FeedFilter {
            subjects: Vec::new(),
            unfiltered: None,
            sample_start: (now, position),
            wanted: 0,
            lagged: false,
        }
    }

    pub fn set(&mut self, subjects: Vec<String>) {
        self.subjects = subjects;
    }

    /// Filters on the edge for now. Returns false if it already does.
    pub const fn bypass(&mut self, now: Instant) -> bool {
        self.unfiltered.replace(now).is_none()
    }

    /// The consumer's filter subjects; none for the whole stream.
    pub fn on_server(&self) -> Vec<String> {
        if self.unfiltered.is_some() { Vec::new() } else { self.subjects.clone() }
    }

    /// Removes unwanted messages; the stream has reached at least `head`. If [`FeedFilter::on_server`] has changed, returns
    /// the sequence at which the new consumer starts.
    pub fn apply(&mut self, messages: &mut Vec<Stored>, head: u64, now: Instant) -> Option<u64> {
        let last = messages.last()?.seq;
        let was_unfiltered = self.unfiltered.is_some();
        if was_unfiltered {
            messages.retain(|message| message.subject == OMITTED || self.wants(&message.subject));
        }
        self.wanted += messages.len() as u64;
        for list in messages.iter().filter(|message| message.subject == OMITTED) {
            let matching =
                omitted_subjects(&list.body).filter(|subject| !was_unfiltered || self.wants(subject)).count();
            self.wanted += matching as u64;
        }
        let total = last.saturating_sub(self.sample_start.1);
        if total < SAMPLE_SEQUENCES && now - self.sample_start.0 < SAMPLE_TIME {
            return None;
        }
        let wanted = std::mem::take(&mut self.wanted);
        let lags = head > last + SAMPLE_SEQUENCES;
        self.sample_start = (now, last);
        // Read the whole stream if the feed lagged in two samples in a row, or wants at least half of a busy stream. Go
        // back to server filtering if it wants less than a quarter, or if neither reason has applied for
        // `IDLE_TIMEOUT`.
        if std::mem::replace(&mut self.lagged, lags) && lags || wanted >= BUSY && 2 * wanted >= total {
            self.unfiltered = Some(now);
        } else {
            self.unfiltered
                .take_if(|since| total >= BUSY && 4 * wanted < total || now - *since > IDLE_TIMEOUT);
        }
        (was_unfiltered != self.unfiltered.is_some()).then_some(last + 1)
    }

    /// Whether a filter matches `subject`. A matching filter moves towards the front, so busy ones are tried first.
    fn wants(&mut self, subject: &str) -> bool {
        self.subjects
            .iter()
            .position(|filter| matches(filter, subject))
            .inspect(|at| self.subjects.swap(*at, at / 2))
            .is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_edge_filters_the_log_locally_only_while_most_messages_match_or_it_lags() {
        let now = Instant::now();
        let mut filter = FeedFilter::new(now, 0);
        filter.set(vec!["a.*.cmd".to_owned(), "keys.>".to_owned()]);
        let samples = [
            (10, 0, false),
            (1, 0, true),
            (4, 0, true),
            (10, 0, false),
            (10, 9999, false),
            (10, 9999, true),
            (10, 0, false),
        ];
        for (last, (one_in, lag, unfiltered)) in (2000..).step_by(2000).zip(samples) {
            let before = filter.on_server().is_empty();
            let stored = |seq| Stored {
                seq,
                subject: if seq % one_in == 0 { "a.1.cmd" } else { "a.1.cmd.x" }.to_owned(),
                ..Stored::default()
            };
            let mut messages =
                (last - 1999..=last).filter(|seq| before || seq % one_in == 0).map(stored).collect();
            assert_eq!(
                filter.apply(&mut messages, last + lag, now),
                (before != unfiltered).then_some(last + 1)
            );
            assert_eq!(messages.len() as u64, 2000 / one_in);
        }
    }
}
