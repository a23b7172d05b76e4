//! Moves a core node's work to the others. Without that, they would wait several seconds before holding an election.

use crate::monitor::Monitor;
use mast_nats::api::Api;
use serde_json::Value;
use std::time::Duration;

/// How long a node waits for other cores to take over leadership.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(3);
/// How long edges get to learn that a node is leaving, before their requests can be lost.
const NOTICE_TIME: Duration = Duration::from_millis(100);

async fn step_down_everywhere(monitor: &Monitor, account: &Api) {
    let own = &monitor.name;
    let mut stepdown_requested = false;
    while let Ok(status) = monitor.look().await {
        let streams: Vec<_> = status.streams.iter().filter(|(_, leader)| leader == own).collect();
        // Done if this is the only core, or if it no longer leads anything.
        if status.cores < 2 || (streams.is_empty() && status.leader != *own) {
            return;
        }
        if !stepdown_requested {
            for (stream, _) in streams {
                step_down(account, &format!("STREAM.LEADER.STEPDOWN.{stream}")).await;
            }
            if status.leader == *own {
                step_down(&monitor.system, "META.LEADER.STEPDOWN").await;
            }
            stepdown_requested = true;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

async fn step_down(api: &Api, verb: &str) {
    match api.request(verb, &Value::Null).await {
        Ok(_) => mast_base::info!(verb, "leadership handed over"),
        // This fails if the other replicas are offline.
        Err(error) => mast_base::warn!(verb, %error, "leadership was not handed over"),
    }
}

pub(crate) async fn hand_over(monitor: &Monitor, account: &Api) {
    if tokio::time::timeout(HANDOVER_TIMEOUT, step_down_everywhere(monitor, account)).await.is_err() {
        mast_base::warn!("no other core took over in time");
    }
}

/// Prepares for the end of the node's server.
pub(crate) async fn leave(monitor: &Monitor, account: &Api) {
    if monitor.has_peers()
        && account
            .client
            .publish(mast_nats::log::LEAVING_SUBJECT.to_owned(), Default::default())
            .await
            .is_ok()
    {
        tokio::time::sleep(NOTICE_TIME).await;
    }
    hand_over(monitor, account).await;
    if monitor.has_peers() {
        mast_nats::ordered::evacuate(&account.client, &monitor.name).await;
    }
}
