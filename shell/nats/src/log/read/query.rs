//! Responds to the shards' reads of the cluster store: passes each kind of read to the module that serves it, under a
//! timeout, and sends the result to the shard.

use super::history::{self, Selection};
use super::{backlog, barriers, bound, sessions};
use crate::api::ApiError;
use crate::link::on_behalf_of;
use crate::log::Log;
use crate::log::format::records::Amount;
use crate::log::retained::{retained_pages, searches};
use futures_util::future::BoxFuture;
use mast_base::sync::lock;
use mast_core::ids::{OpId, ShardIx, TenantId};
use mast_core::store::partitioned::{BacklogScope, HistoryReader, Query, Response};
use mast_core::store::port::{LogEntry, LogPage, LogRead, Read, ReadResult, Refusal};
use mast_core::store::position::{Position, Seq};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The tenant whose messages a read returns.
fn bulk_reader(read: &Read) -> Option<TenantId> {
    let Read::Partitioned(query) = read else { return None };
    match &**query {
        Query::Log { read, .. } | Query::Bound { read, .. } | Query::At { read, .. } => Some(read.tenant),
        Query::History { read, .. } | Query::Seek { read, .. } => Some(read.tenant),
        Query::Retained { tenant, .. } | Query::Barrier { tenant, .. } => Some(*tenant),
        Query::Session { .. } | Query::Owned { .. } | Query::LowWater { .. } | Query::Payloads { .. } => None,
    }
}

fn single_node_only() -> ApiError {
    ApiError::local("only the store of a single node supports this read")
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
    pub fn peek<'a>(
        &'a self,
        read: &'a LogRead,
        after: &'a Position,
    ) -> BoxFuture<'a, Option<(Vec<LogEntry>, Position)>> {
        Box::pin(on_behalf_of(Some(read.tenant), async move {
            let _permit = self.state.reads.acquire().await.ok();
            let response = backlog::page(self, read, after, true, &Selection::default()).await.ok()?;
            let Response::Log { entries, upto, .. } = response else { return None };
            Some((entries, upto))
        }))
    }

    /// Whether a client has a stored session, even if no edge has loaded it. `None` on failure.
    pub fn has_session<'a>(&'a self, tenant: &'a str, client: &'a str) -> BoxFuture<'a, Option<bool>> {
        Box::pin(async move { Some(sessions::lookup(self, tenant, client).await.ok()?.1) })
    }

    pub(crate) async fn read(self: Arc<Log>, shard: ShardIx, op: OpId, read: Read, scope: BacklogScope) {
        let reader = bulk_reader(&read);
        // Each wrapper would otherwise reserve room for further copies of this large future.
        let response = Box::pin(self.respond(shard, read, scope));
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

    async fn respond(&self, shard: ShardIx, read: Read, scope: BacklogScope) -> Result<ReadResult, ApiError> {
        let query = match read {
            Read::Barrier => return self.barrier(self.barriers.wait()).await,
            Read::Client { tenant, client, at_least } => {
                let name = self.name_of(tenant)?;
                // Only the read after a claim is used to resume the session.
                let catch_up = async {
                    if at_least > Seq(0) { self.catch_up(self.barriers.wait()).await } else { Ok(()) }
                };
                let (records, caught_up) =
                    tokio::join!(sessions::records(self, &name, &client, at_least.0), catch_up);
                let mut result = caught_up.and(records)?;
                if let ReadResult::Client { records } = &mut result {
                    let page = super::cursor_pages::of_client(self, &name, records).await?;
                    records.extend(page);
                }
                return Ok(result);
            }
            Read::Partitioned(query) => *query,
            Read::Log(_) | Read::At { .. } | Read::Bound { .. } => return Err(single_node_only()),
        };
        if let Query::History { catch_up, .. } = query
            && HistoryReader::decode(catch_up) == HistoryReader::Admin
        {
            self.barriers.wait().await?;
        }
        // Backlogs must not delay CONNECT and SUBSCRIBE.
        let _permit = match query {
            Query::Log { .. }
            | Query::Bound { .. }
            | Query::At { .. }
            | Query::History { .. }
            | Query::Seek { .. } => self.state.reads.acquire().await.ok(),
            _ => None,
        };
        let response = match query {
            Query::Log { read, from, stored } => {
                backlog::page(self, &read, &from, stored, &Selection::default()).await?
            }
            Query::History { read, from, since, catch_up } => {
                let skips_offline_queues = HistoryReader::decode(catch_up) == HistoryReader::Admin;
                let selection = Selection::new(self, &read, since, skips_offline_queues);
                backlog::page(self, &read, &from, false, &selection).await?
            }
            Query::Barrier { tenant, filters } => {
                return self.barrier(barriers::wait_for_filters(self, tenant, &filters)).await;
            }
            Query::Seek { read, since } => history::seek(self, &read, since).await?,
            Query::Bound { read, from, max_count, max_bytes } => Response::Bound(
                bound::measure(self, &read, &from, Amount { bytes: max_bytes, count: max_count }, scope)
                    .await?,
            ),
            Query::At { read, seqs } => {
                return Ok(ReadResult::Page(LogPage {
                    entries: backlog::at(self, &read, &seqs).await?,
                    ..LogPage::default()
                }));
            }
            Query::Session { tenant, client } => {
                let (at, stored) = sessions::lookup(self, &self.name_of(tenant)?, &client).await?;
                Response::Session { at, stored }
            }
            Query::Owned { node, after } => sessions::owned(self, shard, node, after).await?,
            Query::Retained { tenant, filter, after } => {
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
            Query::Payloads { .. } => return Err(single_node_only()),
            // Not a real read: before a trim, the shard reports the positions up to which it needs no messages.
            Query::LowWater { request, floors } => {
                self.readers.low_water(shard, request, floors);
                Response::LowWater
            }
        };
        Ok(response.into())
    }
}
