//! Recognizes the subscriptions that start in the past.

use crate::codec::{Reason, Version};
use crate::history::{self, Replay, Request, Start, StartError};
use crate::ids::{ConnId, SessionId, TenantId};
use crate::shard::Shard;
use crate::store::read::Read;
use crate::store::reader;
use crate::sys::Drop;
use crate::sys::drops::{Lost, Role};
use crate::topic;
use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;

/// Starts the Reason Strings about replays. Unlike those about rules, they are always sent.
pub(super) const NOTE_PREFIX: &str = "history: ";

/// What a filter of a SUBSCRIBE means.
pub(super) enum Resolved {
    /// It is not a replay.
    Ordinary,
    /// A replay with this stored filter, and possibly a warning.
    Replay(Box<str>, Option<Warning>),
    Refused(Reason, String),
}

/// The Reason String for a start that is older than the history.
pub(super) enum Warning {
    Certain(String),
    /// It applies if this read finds that messages after the start have been evicted.
    IfEvicted(Box<Read>, String),
}

impl Shard {
    /// Splits `$since/START/FILTER`. In a tenant without a stream, that is an ordinary filter.
    pub(super) fn split_since<'a>(&self, tenant: TenantId, raw: &'a str) -> Option<Request<'a>> {
        self.cx.policies.of(tenant).declared().filter(|declared| !declared.streams.is_empty())?;
        Request::from_filter(raw)
    }

    /// The stored filter of the session's replay that the client knows as `raw`.
    pub(super) fn stored_replay(&mut self, id: SessionId, raw: &str) -> Option<Box<str>> {
        self.cx.clients.session(id)?.stored_replay(raw)
    }

    /// `property` is the start that the SUBSCRIBE gives all its filters. A replay that exists keeps its position.
    pub(super) fn resolve_replay(
        &mut self,
        conn: ConnId,
        id: SessionId,
        raw: &str,
        property: Option<&str>,
    ) -> Resolved {
        let refused = |reason, why: &str| Resolved::Refused(reason, format!("{NOTE_PREFIX}{raw}: {why}"));
        if history::filter_as_sent(raw).is_some() {
            return refused(Reason::TOPIC_FILTER_INVALID, "this group name is reserved");
        }
        if let Some(stored) = self.stored_replay(id, raw) {
            return Resolved::Replay(stored, None);
        }
        let Some(session) = self.cx.clients.live_session(id) else { return Resolved::Ordinary };
        let tenant = session.tenant();
        let property = if session.subscriptions().contains_key(raw) { None } else { property };
        let request = self.split_since(tenant, raw).or_else(|| Some(Request::from_property(property?, raw)));
        let declared = self.cx.policies.of(tenant).declared().filter(|declared| !declared.streams.is_empty());
        let Some((declared, request)) = declared.zip(request) else { return Resolved::Ordinary };
        let text = request.start;
        let filter = &*request.filter;
        let now = self.cx.clients.system_now.wall;
        let invalid = |error: StartError| {
            refused(Reason::TOPIC_FILTER_INVALID, &format!("invalid start `{text}`: {error}"))
        };
        let start = match Start::parse(text, now) {
            Ok(start) => start,
            Err(error) => return invalid(error),
        };
        if filter.starts_with("$share/")
            || topic::check_filter(filter, &self.cx.clients.settings.topic_limits).is_err()
        {
            return refused(
                Reason::TOPIC_FILTER_INVALID,
                "a valid filter without $share must follow the start",
            );
        }
        let Some(stream) = declared.stream_of(filter) else {
            return refused(
                Reason::IMPLEMENTATION_SPECIFIC_ERROR,
                "no stream holds all topics of this filter",
            );
        };
        let oldest = stream.start_on(&self.cx.timeline, self.cx.clients.now.wall);
        let mut gap_read = None;
        let (since, is_too_old) = match start {
            Start::Time(time) => (time.max(oldest), time < oldest),
            Start::Earliest => (oldest, false),
            // A tag shows that the position is one of this log, even if this shard has not reached it yet.
            Start::After(position)
                if !history::has_tag(text) && !self.cx.clients.head.covers_all(&position) =>
            {
                return invalid(StartError::Position);
            }
            Start::After(position) => {
                match self.cx.policies.of(tenant).check_position(&stream.filter, text) {
                    Some(created) if history::is_log_start(text) => (oldest, created < oldest),
                    Some(created) => {
                        gap_read = Some(reader::find_gap(tenant, filter, position, created));
                        (created, false)
                    }
                    None => return invalid(StartError::Position),
                }
            }
        };
        // A position is always later than the restore.
        let has_gap =
            gap_read.is_none() && self.cx.policies.of(tenant).has_history_gap(&stream.filter, since);
        let warning = if self.cx.clients.conn(conn).is_some_and(|conn| conn.version() < Version::V5) {
            // It gets no Reason String. A gap after a position is counted when the replay reads it.
            if is_too_old || has_gap {
                self.cx.clients.dropped_of(id, Role::Receiver, Drop::LogTrimmed, &Lost::unseen(1, None));
            }
            None
        } else if is_too_old {
            let seconds = now.millis_since(oldest) / 1000;
            let note =
                format!("{NOTE_PREFIX}{raw}: the history begins only {seconds} s ago, at {}", oldest.0);
            Some(Warning::Certain(note))
        } else if has_gap {
            Some(Warning::Certain(format!("{NOTE_PREFIX}{raw}: a restore has left a gap in the history")))
        } else {
            gap_read.map(|read| {
                let note = format!("{NOTE_PREFIX}{raw}: the history begins only after this position");
                Warning::IfEvicted(Box::new(read), note)
            })
        };
        // A replay that starts over must not find the progress of its predecessor.
        let owner = crate::ids::SessionUid(self.cx.rng.next_u64());
        Resolved::Replay(Replay::stored_filter(owner, since, &request).into(), warning)
    }
}
