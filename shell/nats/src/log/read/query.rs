//! Responds to the shards' reads of the cluster store: passes each kind of read to the module that serves it, under a
//! timeout, and sends the result to the shard.

use super::history::{self, Selection};
use super::{backlog, barriers, bound, sessions};
use crate::api::ApiError;
use crate::link::on_behalf_of;
use crate::log::Log;
use crate::log::retained::{retained_pages, searches};
use futures_util::future::BoxFuture;
use mast_base::sync::lock;
use mast_core::ids::{OpId, ShardIx, TenantId};
use mast_core::store::port::Refusal;
use mast_core::store::position::{Position, Seq};
use mast_core::store::read::{HistoryReader, LogEntry, LogPage, LogRead, Read, ReadResult};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The tenant whose messages a read returns.
fn bulk_reader(read: &Read) -> Option<TenantId> {
    match read {
        Read::Log { read, .. }
        | Read::Bound { read, .. }
        | Read::At { read, .. }
        | Read::History { read, .. }
        | Read::Seek { read, .. } => Some(read.tenant),
        Read::Retained { tenant, .. } | Read::FilterBarrier { tenant, .. } => Some(*tenant),
        Read::Client { .. }
        | Read::Session { .. }
        | Read::Owned { .. }
        | Read::LowWater { .. }
        | Read::Payloads { .. }
        | Read::Barrier => None,
    }
}

impl Log {
    /// Waits until the earlier messages that match a filter have been announced. Returns false on failure.
    pub fn wait_for_filter<'a>(&'a self, tenant: TenantId, filter: &'a str) -> BoxFuture<'a, bool> {
        Box::pin(
            async move { super::barriers::wait_for_filters(self, tenant, &[filter.into()]).await.is_ok() },
        )
    }

    /// The position up to which [`Log::peek`] reads.
    pub fn announced_end(&self) -> Position {
        self.head()
    }

    /// The next messages of a stored session's filters, and the position at which they end. `None` on failure.
    pub fn peek<'a>(&'a self, read: &'a LogRead) -> BoxFuture<'a, Option<(Vec<LogEntry>, Position)>> {
        Box::pin(on_behalf_of(Some(read.tenant), async move {
            let _permit = self.state.reads.acquire().await.ok();
            let page = backlog::page(self, read, true, &Selection::default()).await.ok()?;
            Some((page.entries, page.upto))
        }))
    }

    /// Whether a client has a stored session, even if no edge has loaded it. `None` on failure.
    pub fn has_session<'a>(&'a self, tenant: &'a str, client: &'a str) -> BoxFuture<'a, Option<bool>> {
        Box::pin(async move { Some(sessions::lookup(self, tenant, client).await.ok()?.1) })
    }

    pub(crate) async fn read(self: Arc<Log>, shard: ShardIx, op: OpId, read: Read) {
        let reader = bulk_reader(&read);
        // Each wrapper would otherwise reserve room for further copies of this large future.
        let response = Box::pin(self.respond(shard, read));
        let result = self.queries.progress.limit(on_behalf_of(reader, response)).await;
        if let Err(error @ ApiError::Refused { .. }) = &result {
            mast_base::warn!(%error, "store: a read failed");
        }
        self.state.complete_read(shard, op, result.unwrap_or(ReadResult::Failed(Refusal::Unavailable)));
    }

    /// Waits for earlier `messages` to be announced, and until the peers route QoS 0 by the current interest.
    async fn catch_up(&self, messages: impl Future<Output = Result<(), ApiError>>) -> Result<(), ApiError> {
        messages.await?;
        while !lock(&self.state.peers).is_settled(Instant::now()) {
            sleep(Duration::from_millis(1)).await;
        }
        Ok(())
    }

    /// Like [`Log::catch_up`], and also waits for earlier changes of keys.
    async fn barrier(
        &self,
        messages: impl Future<Output = Result<(), ApiError>>,
    ) -> Result<ReadResult, ApiError> {
        let (at, ()) = tokio::try_join!(self.state_barrier(), self.catch_up(messages))?;
        Ok(ReadResult::Barrier { at: Seq(at) })
    }

    fn name_of(&self, tenant: TenantId) -> Result<String, ApiError> {
        self.state.registry.load().name(tenant).map(str::to_owned).ok_or_else(ApiError::unknown_tenant)
    }

    async fn client_records(
        &self,
        tenant: TenantId,
        client: &str,
        at_least: Seq,
    ) -> Result<ReadResult, ApiError> {
        let name = self.name_of(tenant)?;
        // Only the read after a claim is used to resume the session.
        let catch_up =
            async { if at_least > Seq(0) { self.catch_up(self.barriers.wait()).await } else { Ok(()) } };
        let (records, caught_up) = tokio::join!(sessions::records(self, &name, client, at_least.0), catch_up);
        let mut result = caught_up.and(records)?;
        if let ReadResult::Client { records } = &mut result {
            let page = super::cursor_pages::of_client(self, &name, records).await?;
            records.extend(page);
        }
        Ok(result)
    }

    async fn respond(&self, shard: ShardIx, read: Read) -> Result<ReadResult, ApiError> {
        if let Read::History { reader: HistoryReader::Admin, .. } = read {
            self.barriers.wait().await?;
        }
        // Backlogs must not delay CONNECT and SUBSCRIBE.
        let _permit = match read {
            Read::Log { .. }
            | Read::Bound { .. }
            | Read::At { .. }
            | Read::History { .. }
            | Read::Seek { .. } => self.state.reads.acquire().await.ok(),
            _ => None,
        };
        Ok(match read {
            Read::Log { read, stored, .. } => {
                ReadResult::Page(backlog::page(self, &read, stored, &Selection::default()).await?)
            }
            Read::History { read, since, reader } => {
                let skips_offline_queues = reader == HistoryReader::Admin;
                let selection = Selection::new(self, &read, since.earliest(), skips_offline_queues);
                ReadResult::Page(backlog::page(self, &read, false, &selection).await?)
            }
            Read::Seek { read, since } => ReadResult::Seek(history::seek(self, &read, since).await?),
            Read::Bound { read, scope, measurement, exempt } => {
                ReadResult::Bound(bound::measure(self, &read, measurement, scope, &exempt).await?)
            }
            Read::At { read, seqs } => ReadResult::Page(LogPage {
                entries: backlog::at(self, &read, &seqs).await?,
                ..LogPage::default()
            }),
            Read::Client { tenant, client, at_least } => {
                self.client_records(tenant, &client, at_least).await?
            }
            Read::Session { tenant, client } => {
                let (at, stored) = sessions::lookup(self, &self.name_of(tenant)?, &client).await?;
                ReadResult::Session { at, stored }
            }
            Read::Owned { node, after } => sessions::owned(self, shard, node, after).await?,
            Read::Retained { tenant, filter, after } => {
                let read = Box::pin(retained_pages::read(self, tenant, &filter, after));
                if searches::is_search(&filter)
                    && !self.state.is_paced()
                    && lock(&self.catalog.tenants).are_several()
                {
                    self.queries.searches.run(&self.name_of(tenant)?, read).await?
                } else {
                    read.await?
                }
            }
            // Not a real read: before a trim, the shard reports the positions up to which it needs no messages.
            Read::LowWater { request, floors } => {
                self.readers.low_water(shard, request, floors);
                ReadResult::LowWater
            }
            Read::Barrier => self.barrier(self.barriers.wait()).await?,
            Read::FilterBarrier { tenant, filters } => {
                self.barrier(barriers::wait_for_filters(self, tenant, &filters)).await?
            }
            Read::Payloads { .. } => {
                return Err(ApiError::local("only the store of a single node supports this read"));
            }
        })
    }
}
