//! Each tenant's share of the log. JetStream does not count by tenant, so each edge reports what it has written and adds up
//! the reports of the others. The totals are saved periodically, for edges that start later.
//!
//! A tenant's messages are counted in spans: runs of the log of which the bytes are known, and the last number. They go by age,
//! as the messages do, or because the tenant is over its limit, and then its messages up to there are removed.

use crate::nats::api::{Api, ApiError};
use crate::nats::shared::{Shared, lock};
use crate::nats::subjects::{Kind, Subjects};
use crate::store::LogUse;
use async_nats::HeaderMap;
use bytes::Bytes;
use mast_core::tenant::limits::{Limit, Limits, Row};
use mast_core::tenant::registry::Registry;
use mast_core::time::Wall;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// Spans of a tenant in the time, or the bytes, that the log may have of it.
const SPANS: u64 = 32;
/// What a message takes in the stream beside its own bytes, about.
const OVERHEAD: u64 = 200;
/// Records that hold the accounts: each is well below what a server takes as one message.
pub const RECORDS: u32 = 16;
const REPORT_INTERVAL: Duration = Duration::from_millis(500);
/// Spans in one report, which must fit into a NATS message.
const REPORT_SPANS: usize = 256;

/// Messages of a tenant that follow each other in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Span {
    /// Sequence of the last one.
    last: u64,
    /// When the first and the last one came, ms since the epoch.
    since: u64,
    until: u64,
    bytes: u64,
    count: u64,
}

impl Span {
    /// Bytes that it takes in the stream.
    fn room(&self) -> u64 {
        self.bytes + self.count * OVERHEAD
    }
}

#[derive(Debug, Default)]
struct Account {
    spans: VecDeque<Span>,
    bytes: u64,
    count: u64,
    limit: Option<Limit>,
    enforced: u64,
    observed: u64,
    over: bool,
}

impl Account {
    fn drop_oldest(&mut self) -> Option<Span> {
        let span = self.spans.pop_front()?;
        self.bytes = self.bytes.saturating_sub(span.bytes);
        self.count = self.count.saturating_sub(span.count);
        Some(span)
    }
}

/// The accounts of all tenants, by name.
#[derive(Debug, Default)]
pub struct Usage {
    accounts: BTreeMap<String, Account>,
    max_age: u64,
    /// For tenants without a limit of their own.
    limit: u64,
    /// Bytes that the whole stream may have.
    most: u64,
    /// What the stream has, by record.
    written: BTreeMap<u32, Bytes>,
    /// This edge's writes since its last report.
    unreported: BTreeMap<String, VecDeque<Span>>,
}

/// Like `entry().or_default()`, but allocates only for a new name.
fn entry<'a, T: Default>(map: &'a mut BTreeMap<String, T>, name: &str) -> &'a mut T {
    if !map.contains_key(name) {
        map.insert(name.to_owned(), T::default());
    }
    map.get_mut(name).expect("it was just inserted")
}

fn record_of(tenant: &str) -> u32 {
    crc32fast::hash(tenant.as_bytes()) % RECORDS
}

impl Usage {
    /// For a log that keeps messages for `max_age`, `most` bytes of all, and `limit` bytes of a tenant that has no limit of its
    /// own; with what the records of other nodes say.
    #[must_use]
    pub fn new(max_age: Duration, (limit, most): (u64, u64), records: &[Bytes]) -> Usage {
        let max_age = u64::try_from(max_age.as_millis()).unwrap_or(u64::MAX);
        let mut usage = Usage { max_age, limit, most, ..Usage::default() };
        for record in records {
            match serde_json::from_slice::<BTreeMap<String, VecDeque<Span>>>(record) {
                Ok(accounts) => usage.accounts.extend(accounts.into_iter().map(|(tenant, spans)| {
                    let (bytes, count) =
                        (spans.iter().map(|s| s.bytes).sum(), spans.iter().map(|s| s.count).sum());
                    (tenant, Account { spans, bytes, count, ..Account::default() })
                })),
                Err(error) => tracing::warn!(%error, "store: recounting tenant log usage"),
            }
        }
        usage
    }

    /// Counts a message of `bytes` bytes that this edge has written.
    pub fn add(&mut self, tenant: &str, seq: u64, bytes: u64, now: Wall) {
        self.count(tenant, Span { last: seq, since: now.0, until: now.0, bytes, count: 1 }, true);
    }

    fn count(&mut self, tenant: &str, new: Span, own: bool) {
        let account = entry(&mut self.accounts, tenant);
        // A limit that only observes removes nothing, so it needs no small spans.
        let limit = account.limit.filter(|l| !l.observe).map_or(self.limit, |l| l.value);
        account.bytes += new.bytes;
        account.count += new.count;
        let fits = |s: &&mut Span| {
            new.until.saturating_sub(s.since) <= self.max_age / SPANS
                && s.bytes + new.bytes <= limit / SPANS
                && s.room() <= self.most / SPANS
        };
        for spans in
            std::iter::once(&mut account.spans).chain(own.then(|| entry(&mut self.unreported, tenant)))
        {
            let at = spans.partition_point(|span| span.last < new.last);
            match spans.range_mut(at.min(spans.len().saturating_sub(1))..).next().filter(fits) {
                Some(span) => {
                    (span.last, span.until) = (span.last.max(new.last), span.until.max(new.until));
                    span.bytes += new.bytes;
                    span.count += new.count;
                }
                None => spans.insert(at, new),
            }
        }
    }

    /// A tenant of this name is no more.
    pub fn forget(&mut self, tenant: &str) {
        self.accounts.remove(tenant);
        self.unreported.remove(tenant);
    }

    /// Puts tenants' own limits in force.
    pub fn set_limits(&mut self, registry: &Registry, limits: &Limits) {
        for (id, name) in registry.ids().filter_map(|id| Some((id, registry.name(id)?))) {
            let limit = limits.of(id).get(Row::LogBytes);
            if let Some(account) = self.accounts.get_mut(name) {
                account.limit = limit;
            } else if limit.is_some() {
                self.accounts.insert(name.to_owned(), Account { limit, ..Account::default() });
            }
        }
    }

    /// Lets go of what is too old, and names those whose oldest messages have to go, with the sequence that the first message
    /// may have that stays.
    pub fn due(&mut self, now: Wall) -> Vec<(String, u64)> {
        let mut due = Vec::new();
        for (tenant, account) in &mut self.accounts {
            while account.spans.front().is_some_and(|s| s.until.saturating_add(self.max_age) < now.0) {
                account.drop_oldest();
            }
            let observed = account.limit.filter(|l| l.observe);
            // Once for each time that it grows beyond: nothing brings it back at once.
            let over = observed.is_some_and(|l| account.bytes > l.value);
            account.observed += u64::from(over && !account.over);
            account.over = over;
            let limit = account.limit.filter(|l| !l.observe).map_or(self.limit, |l| l.value);
            if account.bytes <= limit {
                continue;
            }
            account.enforced += 1;
            let mut first = 0;
            while account.bytes > limit - limit / 20 {
                let Some(span) = account.drop_oldest() else { break };
                first = span.last + 1;
            }
            due.push((tenant.clone(), first));
        }
        due
    }

    /// Adopts the cluster's size limit.
    pub(crate) const fn set_capacity(&mut self, bytes: u64) {
        self.most = bytes;
    }

    /// The log is about to be full, and `bytes` of it have to be free: the oldest messages go of those tenants that have most.
    pub fn make_room(&mut self, bytes: u64) -> Vec<(String, u64)> {
        let (mut freed, mut due) = (0, BTreeMap::new());
        let room = |account: &Account| account.bytes + account.count * OVERHEAD;
        let mut left: u64 = self.accounts.values().map(room).sum();
        // Where it is keys and retained messages that fill the log, no others are given up for them.
        while freed < bytes && left > self.most / 4 {
            let most = self.accounts.iter_mut().max_by_key(|(_, account)| room(account));
            let Some((tenant, account)) = most else { break };
            let Some(span) = account.drop_oldest() else { break };
            freed += span.room();
            left = left.saturating_sub(span.room());
            if due.insert(tenant.clone(), span.last + 1).is_none() {
                account.enforced += 1;
            }
        }
        due.into_iter().collect()
    }

    /// There is nothing of a tenant before this place: another node may have removed more.
    fn went(&mut self, tenant: &str, before: u64) {
        let Some(account) = self.accounts.get_mut(tenant) else { return };
        while account.spans.front().is_some_and(|span| span.last < before) {
            account.drop_oldest();
        }
    }

    /// Bytes and messages of a tenant.
    #[must_use]
    pub fn of(&self, tenant: &str) -> (u64, u64) {
        self.accounts.get(tenant).map_or((0, 0), |account| (account.bytes, account.count))
    }

    /// Of all that have any, or a limit.
    #[must_use]
    pub fn all(&self) -> BTreeMap<String, LogUse> {
        let used = self.accounts.iter().filter(|(_, a)| a.bytes > 0 || a.limit.is_some());
        let told = |a: &Account| LogUse { bytes: a.bytes, enforced: a.enforced, observed: a.observed };
        used.map(|(tenant, account)| (tenant.clone(), told(account))).collect()
    }

    /// The records that are other than in the stream.
    fn changed(&self) -> Vec<(u32, Bytes)> {
        // One that is empty now is written once more.
        let mut records: BTreeMap<u32, BTreeMap<&str, &VecDeque<Span>>> =
            self.written.keys().map(|number| (*number, BTreeMap::new())).collect();
        for (tenant, account) in self.accounts.iter().filter(|(_, a)| !a.spans.is_empty()) {
            records.entry(record_of(tenant)).or_default().insert(tenant, &account.spans);
        }
        let mut changed = Vec::new();
        for (number, record) in records {
            match serde_json::to_vec(&record) {
                Ok(text) if self.written.get(&number).is_none_or(|w| **w != text) => {
                    changed.push((number, Bytes::from(text)));
                }
                Ok(_) => {}
                Err(error) => tracing::warn!(%error, "store: cannot write tenant log usage"),
            }
        }
        changed
    }
}

/// Reports this edge's writes to the others. A report is not repeated: counting it twice would trim a log too early.
pub(super) async fn report(shared: Arc<Shared>) {
    loop {
        tokio::time::sleep(REPORT_INTERVAL).await;
        let unreported = std::mem::take(&mut lock(&shared.usage).unreported);
        let spans: Vec<_> = unreported
            .iter()
            .flat_map(|(tenant, spans)| spans.iter().map(move |span| (tenant, span)))
            .collect();
        for spans in spans.chunks(REPORT_SPANS) {
            let mut headers = HeaderMap::new();
            headers.insert("Nats-TTL", "120");
            if let Err(error) = shared
                .api
                .publish(
                    shared.subjects.usage_reports(),
                    headers,
                    json!([shared.life, spans]).to_string().into(),
                )
                .await
            {
                tracing::debug!(%error, "store: failed to report log usage");
            }
        }
    }
}

/// Counts another edge's report.
pub(super) fn reported(shared: &Shared, body: &[u8]) {
    let report = serde_json::from_slice::<(String, Vec<(String, Span)>)>(body).ok();
    let Some((_, spans)) = report.filter(|(life, _)| *life != shared.life) else { return };
    let (registry, mut usage) = (shared.registry.load(), lock(&shared.usage));
    for (tenant, span) in spans.into_iter().filter(|(tenant, _)| registry.id(tenant).is_some()) {
        // A partitioned edge may report on an earlier tenant of this name.
        if lock(&shared.deletions).is_outdated(&tenant, span.last) {
            continue;
        }
        shared.spend(span.room());
        usage.count(&tenant, span, false);
    }
}

/// Writes what changed, for nodes that start later.
pub async fn save(shared: &Shared) {
    let changed = lock(&shared.usage).changed();
    for (number, text) in changed {
        let mut headers = HeaderMap::new();
        headers.insert("Nats-Rollup", "sub");
        match shared.api.publish(shared.subjects.usage(number), headers, text.clone()).await {
            Ok(_) => {
                lock(&shared.usage).written.insert(number, text);
            }
            Err(error) => tracing::warn!(%error, "store: failed to write tenant log usage; will retry"),
        }
    }
}

/// Removes the oldest messages of tenants that are over their limit, and so many more that `missing` bytes become free.
pub async fn enforce(shared: &Shared, missing: u64) {
    let due = lock(&shared.usage).due((shared.options.clock)());
    let large = lock(&shared.usage).make_room(missing);
    if let Some((tenant, _)) = large.first() {
        let what = "store: the log is full: removing the oldest messages of the largest tenants; raise \
             cluster.max_bytes, or limit log_bytes";
        tracing::warn!(tenant, "{what}");
    }
    for (tenant, first) in due.into_iter().chain(large) {
        match cut(&shared.feed, &shared.subjects, &tenant, first).await {
            Ok(oldest) => {
                tracing::debug!(tenant, first, "store: removed a tenant's oldest messages");
                lock(&shared.usage).went(&tenant, oldest);
            }
            // It is over its limit again soon, and then these go too.
            Err(error) => {
                tracing::warn!(%error, tenant, "store: cannot remove messages that exceed a tenant's limit")
            }
        }
    }
}

/// Removes the messages of a tenant below `first`, unless another node was quicker. Gives a sequence below which there are none.
async fn cut(api: &Api, subjects: &Subjects, tenant: &str, first: u64) -> Result<u64, ApiError> {
    let mut all_from = u64::MAX;
    for kind in [Kind::Log, Kind::Spill] {
        let filter = subjects.tenant(kind, tenant);
        let Some(oldest) = api.next_of_leader(1, &filter).await? else { continue };
        if oldest.seq < first {
            api.ask_stream("STREAM.PURGE", &json!({ "filter": filter, "seq": first })).await?;
        }
        all_from = all_from.min(oldest.seq.max(first));
    }
    Ok(if all_from == u64::MAX { first } else { all_from })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn usage(limit: u64, records: &[Bytes]) -> Usage {
        Usage::new(Duration::from_secs(3200), (limit, 1 << 20), records)
    }

    #[test]
    fn messages_leave_the_account_with_their_age() {
        let mut usage = usage(u64::MAX, &[]);
        (0..32).for_each(|n| usage.add("a", n + 1, 10, Wall(n * 100_000)));
        assert_eq!(usage.of("a"), (320, 32));
        assert_eq!(usage.due(Wall(3_200_000 + 1_000_000)), []);
        // Spans are 100 s long.
        let (bytes, count) = usage.of("a");
        assert!((200..=220).contains(&bytes) && bytes == count * 10, "{bytes}");
        assert_eq!(usage.due(Wall(20_000_000)), []);
        assert_eq!(usage.of("a"), (0, 0));
    }

    #[test]
    fn the_oldest_go_beyond_a_limit_and_of_nobody_else() {
        let mut usage = usage(1000, &[]);
        for n in 0..200 {
            usage.add("flood", 2 * n, 10, Wall(n));
            usage.add("calm", 2 * n + 1, 1, Wall(n));
        }
        let due = usage.due(Wall(200));
        assert_eq!(due.len(), 1, "{due:?}");
        let (tenant, first) = &due[0];
        let (bytes, _) = usage.of("flood");
        assert!(tenant == "flood" && bytes <= 950 && bytes > 900, "{bytes}");
        // What stays is just what lies from there on.
        assert_eq!(bytes, (200 - first.div_ceil(2)) * 10);
        assert_eq!((usage.all()["flood"].enforced, usage.all()["calm"].enforced), (1, 0));
        assert_eq!(usage.due(Wall(201)), []);
    }

    #[test]
    fn room_is_made_by_those_who_have_most() {
        let mut usage = usage(u64::MAX, &[]);
        for n in 0..4000 {
            usage.add(if n % 8 == 0 { "calm" } else { "flood" }, n, 100, Wall(n));
        }
        assert_eq!(usage.make_room(0), []);
        let due = usage.make_room(100_000);
        assert_eq!(due.len(), 1, "{due:?}");
        let (tenant, first) = &due[0];
        // A span has up to a 32nd of the log.
        let went = 3500 - usage.of("flood").1;
        assert!(tenant == "flood" && (333..=333 + 110).contains(&went), "{went}");
        assert!((went * 8 / 7).abs_diff(*first) < 3, "{first}");
        assert_eq!(usage.of("calm").1, 500);
        assert_eq!(usage.make_room(u64::MAX).len(), 2);
    }

    #[test]
    fn a_node_that_starts_reads_the_accounts_of_others() {
        let mut first = usage(1000, &[]);
        (0..50).for_each(|n| first.add(&format!("tenant{}", n % 20), n, 7, Wall(n)));
        let changed = first.changed();
        let records: Vec<Bytes> = changed.iter().map(|(_, text)| text.clone()).collect();
        first.written.extend(changed);
        assert!(first.changed().is_empty());
        let second = usage(1000, &records);
        for n in 0..20 {
            let tenant = format!("tenant{n}");
            assert_eq!(second.of(&tenant), first.of(&tenant));
        }
        assert_eq!(usage(1000, &[Bytes::from_static(b"nonsense")]).all().len(), 0);
    }
}
