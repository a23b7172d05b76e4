//! A request to whichever nodes are listening.

use futures_util::StreamExt;
use mast_nats::Connection;
use serde::de::DeserializeOwned;
use std::time::Duration;

/// Passes each response to `is_enough`, until that returns true, `window` has passed or NATS reports that nobody listens.
pub(crate) async fn gather<T: DeserializeOwned>(
    client: &Connection,
    subject: String,
    window: Duration,
    mut is_enough: impl FnMut(T) -> bool,
) {
    let collect = async {
        let inbox = client.new_inbox();
        let mut responses = client.subscribe(inbox.clone()).await.ok()?;
        client.send(subject, Some(inbox), Default::default(), bytes::Bytes::new()).await.ok()?;
        loop {
            let response = responses.next().await.filter(|response| response.status.is_none())?;
            if serde_json::from_slice(&response.payload).is_ok_and(&mut is_enough) {
                return Some(());
            }
        }
    };
    tokio::time::timeout(window, collect).await.unwrap_or_default();
}
