//! A read of a stream's history that continues across requests.
//!
//! It ends where the log ended at its first request. Receive times do not show that end: partitions are read in turns, and a
//! restored history is not in their order at all.

use super::queue::unreadable_log;
use super::wire::bad_cursor;
use crate::history::invalid_start;
use mast_admin::Admin;
use mast_base::model::declared::StreamObject;
use mast_base::model::problem::Problem;
use mast_core::admin_request::inspect::{HistoryPage, Inspected, Inspection};
use mast_core::admin_request::{AdminRequest, AdminResponse};
use mast_core::history::{Start, StartError, format_position};
use mast_core::ids::TenantId;
use mast_core::message::Message;
use mast_core::store::position::Partition;
use mast_core::store::position::Position;
use mast_core::time::Wall;

/// The `until` of a read that has none.
pub(super) const OPEN_END: Wall = Wall(u64::MAX);
/// A partition is not quite in the order of receive times, because edges have different clocks and links.
const DISORDER_MS: u64 = 60_000;

pub(super) struct Cursor {
    since: Wall,
    until: Wall,
    after: Position,
    /// `None` before the first read.
    end: Option<Position>,
}

impl Cursor {
    /// From the start of the history.
    pub fn new(since: Wall, until: Wall) -> Cursor {
        Cursor { since, until, after: Position::start(), end: None }
    }

    pub fn after(self, position: Position) -> Cursor {
        Cursor { after: position, ..self }
    }

    /// The same range of time, to be read from the start again.
    pub fn restarted(&self) -> Cursor {
        Cursor::new(self.since, self.until)
    }

    pub fn is_open_ended(&self) -> bool {
        self.until == OPEN_END
    }

    pub fn format(&self, stream: &StreamObject) -> String {
        let end = self.end.as_ref().map(format_position).unwrap_or_default();
        format!("{}-{}-{end}-{}", self.since.0, self.until.0, stream.identity().format(&self.after))
    }

    pub fn parse(text: &str, stream: &StreamObject) -> Result<Cursor, Problem> {
        let [since, until, end, after] = Vec::from_iter(text.splitn(4, '-'))[..] else {
            return Err(bad_cursor());
        };
        let time = |text: &str| text.parse().map(Wall).map_err(|_| bad_cursor());
        let position = |text| match Start::parse(text, Wall(0)) {
            Ok(Start::After(position)) => Ok(position),
            _ => Err(bad_cursor()),
        };
        let cursor = Cursor {
            since: time(since)?,
            until: time(until)?,
            after: position(after)?,
            end: if end.is_empty() { None } else { Some(position(end)?) },
        };
        let identity = stream.identity();
        if identity.accepts(after, [&identity].into_iter()) {
            Ok(cursor)
        } else {
            Err(invalid_start("after", text, StartError::Position))
        }
    }

    /// No message of the range follows one that was received after this time in the same partition.
    fn stop_time(&self, stream: &StreamObject) -> Wall {
        let is_restored_at_unknown_time = stream.restored == 0 && !stream.starts_after.is_empty();
        if is_restored_at_unknown_time {
            OPEN_END
        } else {
            Wall(self.until.0.max(stream.restored).saturating_add(DISORDER_MS))
        }
    }

    /// Reads at most `max` messages. `is_last` is set at the end of the range.
    pub async fn read(
        &mut self,
        admin: &Admin,
        (tenant, stream): (TenantId, &StreamObject),
        filter: &str,
        max: usize,
    ) -> Result<HistoryPage, Problem> {
        let since = self.since.max(Wall(stream.created));
        let request = |after, max| Inspection::History { tenant, filter: filter.into(), after, since, max };
        let end = match self.end.take() {
            Some(end) => end,
            None => {
                let end = fetch(admin, tenant, request(Position::start(), 0)).await?.upto;
                if self.after.iter().any(|(partition, _)| partition.0 > 0 && end.get(partition).0 == 0) {
                    return Err(invalid_start("since", &format_position(&self.after), StartError::Position));
                }
                end
            }
        };
        // To stop before the end of the log, the partitions are read one by one.
        let has_steps = admin.timeline().periods().len() > 1;
        let stop = if has_steps { OPEN_END } else { self.stop_time(stream) };
        let unread = end.iter().find(|(partition, seq)| !self.after.covers(*partition, *seq));
        let only = if stop.0 < admin.now() { unread } else { None };
        let mut from = self.after.clone();
        if let Some((only, _)) = only
            && end.is_partitioned()
        {
            (0..=Partition::LAST.0)
                .map(Partition)
                .filter(|other| *other != only)
                .for_each(|other| from.raise(other, other.end()));
        }
        let mut page = fetch(admin, tenant, request(from, max as u32)).await?;

        let before = self.after.clone();
        let is_after =
            |message: &Message, time: Wall| message.origin().is_some_and(|origin| origin.time > time);
        match only {
            Some((partition, end)) if page.messages.first().is_some_and(|first| is_after(first, stop)) => {
                self.after.raise(partition, end)
            }
            Some((partition, _)) => self.after.raise(partition, page.upto.get(partition)),
            None => self.after.raise_to(&page.upto),
        }
        // The position of a cluster's keys, partition 0, need not advance to that of another edge.
        if let Some((partition, end)) = only
            && self.after == before
        {
            self.after.raise(partition, end);
        }
        page.is_last = self.after.covers_all(&end) || self.after == before;
        page.messages.retain(|message| !is_after(message, self.until));
        self.end = Some(end);
        Ok(page)
    }
}

async fn fetch(admin: &Admin, tenant: TenantId, request: Inspection) -> Result<HistoryPage, Problem> {
    match admin
        .shard_rpc()
        .request_home(tenant, AdminRequest::Inspect(request))
        .await
        .map_err(|_| Problem::slow())?
        .0
    {
        AdminResponse::Inspected(Inspected::History(page)) => Ok(page),
        _ => Err(unreadable_log()),
    }
}
