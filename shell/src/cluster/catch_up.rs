//! Whether a core's server has caught up since it started. Until then, stopping another core could cost the quorum or data.

use crate::nats::api::Api;
use async_nats::HeaderMap;
use bytes::Bytes;
use serde_json::Value;

#[derive(Debug, Default)]
pub(super) struct CatchUp {
    /// The ID of the server process that has caught up. It is not asked again, because replicas lag briefly under load.
    done: Option<String>,
}

impl CatchUp {
    /// Asks the server over `system`, a connection of the system account.
    ///
    /// # Errors
    /// What the server is still waiting for.
    pub async fn check(&mut self, system: &Api) -> Result<(), String> {
        let id = system.client.server_info().server_id;
        if self.done.as_ref() == Some(&id) {
            return Ok(());
        }
        let request = Bytes::from_static(br#"{"details":true}"#);
        let response =
            system.publish(format!("$SYS.REQ.SERVER.{id}.HEALTHZ"), HeaderMap::new(), request).await;
        let pending = pending(&response.map_err(|error| format!("nats-server: {error}"))?["data"]);
        if !pending.is_empty() {
            return Err(format!("this core's replicas are catching up: {}", pending.join("; ")));
        }
        self.done = Some(id);
        Ok(())
    }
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
    fn streams_and_metadata_count_and_consumers_do_not() {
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
