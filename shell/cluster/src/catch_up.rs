//! Checks whether a core's replicas have caught up since its server started. Until they have, stopping another core
//! could lose the quorum or data.

use async_nats::HeaderMap;
use bytes::Bytes;
use mast_base::sync::lock;
use mast_nats::api::Api;
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

/// The time between the two health reports that must agree.
const CONFIRMATION_DELAY: Duration = Duration::from_millis(300);

#[derive(Debug, Default)]
pub(super) struct CatchUp {
    /// The ID of the server process that has caught up. That process is not checked again, because replicas lag briefly
    /// under load.
    done: Mutex<Option<String>>,
    targets: Mutex<Targets>,
}

/// The index that each stream's Raft group had committed when the server began to report good health. nats-server calls a
/// replica healthy as soon as it makes progress. The targets are fixed, because a busy replica is always slightly behind.
#[derive(Debug, Default)]
struct Targets {
    server_id: String,
    by_group: BTreeMap<String, u64>,
}

impl Targets {
    /// The number of entries that the replicas have yet to apply. `groups` is an account's part of a RAFTZ response.
    fn remaining(&mut self, server_id: &str, groups: &Value) -> u64 {
        if self.server_id != server_id {
            *self = Targets { server_id: server_id.to_owned(), by_group: BTreeMap::new() };
        }
        let mut remaining = 0;
        // The groups of consumers start with `C-`.
        for (name, group) in
            groups.as_object().into_iter().flatten().filter(|(name, _)| name.starts_with("S-"))
        {
            let committed = group["committed"].as_u64().unwrap_or(0);
            let target = *self.by_group.entry(name.clone()).or_insert(committed);
            remaining += target.min(committed).saturating_sub(group["applied"].as_u64().unwrap_or(0));
        }
        remaining
    }
}

impl CatchUp {
    pub fn is_done(&self, system: &Api) -> bool {
        *lock(&self.done) == Some(system.client.server_info().server_id)
    }

    /// Queries the server's health over `system`, a connection of the system account.
    ///
    /// # Errors
    /// Describes what the server is still waiting for.
    pub async fn check(&self, system: &Api) -> Result<(), String> {
        let id = system.client.server_info().server_id;
        if self.is_done(system) {
            return Ok(());
        }
        // nats-server can briefly report a replica as healthy while it is still receiving its data.
        check_health(system, &id).await?;
        tokio::time::sleep(CONFIRMATION_DELAY).await;
        check_health(system, &id).await?;
        let raft = super::monitor::query(system, "RAFTZ", r#"{"account":"MAST"}"#).await?;
        let remaining = lock(&self.targets).remaining(&id, &raft["data"]["MAST"]);
        if remaining > 0 {
            return Err(format!(
                "this core's replicas are catching up: {remaining} entries are not applied yet"
            ));
        }
        *lock(&self.done) = Some(id);
        Ok(())
    }
}

async fn check_health(system: &Api, server_id: &str) -> Result<(), String> {
    let request = Bytes::from_static(br#"{"details":true}"#);
    let response =
        system.publish(format!("$SYS.REQ.SERVER.{server_id}.HEALTHZ"), HeaderMap::new(), request).await;
    let pending = pending(&response.map_err(|error| format!("nats-server: {error}"))?["data"]);
    if pending.is_empty() {
        return Ok(());
    }
    Err(format!("this core's replicas are catching up: {}", pending.join("; ")))
}

/// The errors of a health report, except those of consumers: they hold no data, and edges create new ones.
fn pending(report: &Value) -> Vec<String> {
    let errors =
        report["errors"].as_array().into_iter().flatten().filter(|error| error["type"] != "CONSUMER");
    errors.chain([report]).filter_map(|error| Some(error["error"].as_str()?.to_owned())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_replica_must_apply_what_was_committed_at_the_first_check_of_its_server() {
        let groups = |committed: u64, applied: u64| json!({ "S-R3F-a": { "committed": committed, "applied": applied }, "C-R3F-b": { "committed": 9, "applied": 0 } });
        let mut targets = Targets::default();
        assert_eq!(targets.remaining("first", &groups(64, 10)), 54);
        assert_eq!(targets.remaining("first", &groups(70, 64)), 0);
        assert_eq!(targets.remaining("restarted", &groups(70, 64)), 6);
    }

    #[test]
    fn stream_and_metadata_errors_delay_readiness_and_consumer_errors_do_not() {
        let errors = json!([
            { "type": "JETSTREAM", "error": "metadata" },
            { "type": "STREAM", "stream": "S", "error": "stream" },
            { "type": "CONSUMER", "stream": "S", "consumer": "c", "error": "consumer" },
        ]);
        assert_eq!(pending(&json!({ "status": "error", "errors": errors })), ["metadata", "stream"]);
        assert_eq!(pending(&json!({ "status": "unavailable", "error": "server" })), ["server"]);
        assert!(pending(&json!({ "status": "ok" })).is_empty());
    }
}
