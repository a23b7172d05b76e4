//! Follows the core nodes that stop, and tells the shards when a majority is unreachable. A timeout cannot show that, because
//! it also follows from an election or a slow link, which are worth waiting for.

use crate::api::{Api, ApiError};
use crate::log::Log;
use async_nats::HeaderMap;
use bytes::Bytes;
use futures_util::StreamExt;
use mast_base::task;
use mast_core::store::notice::StoreNotice;
use std::sync::Arc;
use std::time::Duration;

/// The subject on which core nodes report the cluster's settings and state.
pub const INFO_SUBJECT: &str = "mast.core.info";
/// The subject on which a core node announces that it is about to stop.
pub const LEAVING_SUBJECT: &str = "mast.core.leaving";
const INTERVAL: Duration = Duration::from_secs(1);
/// An edge has no core node for a moment whenever it moves to another one.
const TOLERATED_ABSENCES: u32 = 5;

/// `None` if the response does not say.
async fn has_majority(api: &Api) -> Result<Option<bool>, ApiError> {
    let connection = api.connection();
    let response =
        connection.request(INFO_SUBJECT.to_owned(), HeaderMap::new(), Bytes::new(), 2 * INTERVAL).await?;
    Ok(crate::api::parse_response(&response)?["has_majority"].as_bool())
}

async fn watch_departures(log: Arc<Log>) {
    let api = &log.state.api;
    let Ok(mut notices) = api.connection().subscribe(LEAVING_SUBJECT.to_owned()).await else { return };
    while notices.next().await.is_some() {
        api.timeout().expect_losses();
    }
}

pub(in crate::log) async fn watch(log: Arc<Log>) {
    // Only mast's own core nodes respond, and they always have a domain.
    if log.state.options.external.is_some() || log.state.options.domain.is_none() {
        return;
    }
    task::spawn(watch_departures(Arc::clone(&log)));
    let mut was_degraded = false;
    let mut absences = 0;
    loop {
        tokio::time::sleep(INTERVAL).await;
        let response = has_majority(&log.state.api).await;
        absences = if response == Err(ApiError::Nobody) { absences + 1 } else { 0 };
        let is_degraded = match response {
            Ok(has_majority) => has_majority == Some(false),
            Err(_) => was_degraded || absences >= TOLERATED_ABSENCES,
        };
        if std::mem::replace(&mut was_degraded, is_degraded) != is_degraded {
            mast_base::info!(has_quorum = !is_degraded, "store: the quorum of the core nodes has changed");
            log.state.notify(if is_degraded { StoreNotice::QuorumLost } else { StoreNotice::QuorumRegained });
        }
    }
}
